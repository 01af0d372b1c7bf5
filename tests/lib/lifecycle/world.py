"""One lab with the shop on it, and a user who follows remedies and checks the site after each step."""

import json
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import chain
from typing import Any, TextIO

from lib.applications.awkward_app import IMAGE
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster, records
from lib.lifecycle.admin_route import AdminRoute
from lib.lifecycle.ledger import Ledger, Source
from lib.lifecycle.machines import Machines
from lib.lifecycle.project import DATA_VOLUME, PROJECT, UP_OPTIONS, Checkout
from lib.lifecycle.remedies import NODE, Chore, Remedy, remedies_in
from lib.lifecycle.site import ADMIN_PATH, DATABASE, DOMAIN, PROXY, STACK, USERS, VOLUME, WEB, Site, stack_of
from lib.lifecycle.terminal import MANAGER, Actor, Outcome, Terminal, Violation
from lib.routes.route_lab import RouteLab
from lib.volumes.volume_lab import cluster_status

TARGET = "offsite"
OPERATORS_OTHER_STACK = "tools"
PREVIEW = f"{STACK}-preview"

_START_SECONDS = 30.0
"""How long the site may be down after a success: PostgreSQL starts or recovers from a backup, and `web` starts."""

_RECOVERY_SECONDS = 120.0

_REFUSALS_MAX = 2
_CONFIRMED_COMMANDS = {("volume", "restore"), ("volume", "failover")}


class LifecycleWorld:
    def __init__(self, cluster: Cluster, storage: str, transcript: TextIO) -> None:
        self.cluster = cluster
        self.storage = storage
        self.is_project = storage == PROJECT
        self.volume = DATA_VOLUME if self.is_project else VOLUME
        self.terminal = Terminal(cluster.lab, transcript)
        self.machines = Machines(cluster, self.terminal)
        self.ledger = Ledger()
        self.backups: dict[str, Source] = {}
        """By their ids."""
        self.version = 1
        self.key_file = cluster.lab.directory / "key"
        self.admin_route = AdminRoute(self.key_file.with_name(USERS))
        self.remedies_followed = 0
        self.floating_address: str | None = None
        """None until it is first set, and "" once it is removed."""
        self.last_up: tuple[int, int, int, list[Any]] | None = None
        """The versions of the source, the page and the settings in the last successful `up`, and its specs."""
        self._move_copy: tuple[str, Source] | None = None
        """The id of the node from which the volume moved last, and the copy there."""
        routes = RouteLab(cluster)
        self.image = push_to_lab(cluster.lab, debian_image(IMAGE), "shop:1")
        self._create_operator_and_target()
        self.key_file.write_text("key-0")
        self.checkout = Checkout(cluster.lab.directory / STACK, self.image, self.key_file)
        # Commands start in the root directory, and `up` caches the hashes of files.
        self.terminal.environment["COMPOSE_FILE"] = str(self.checkout.compose_file)
        self.terminal.environment["XDG_CACHE_HOME"] = str(cluster.lab.directory / "cache")
        if not self.deploy(Actor.OPERATOR, *["--upload-data"] * self.is_project).has_succeeded:
            raise Violation("the first deploy failed")
        self.route_client = routes.client()
        self.site = Site(self.route_client, self.ledger)

    def _create_operator_and_target(self) -> None:
        scope = (f"--stack={STACK}", f"--stack={OPERATORS_OTHER_STACK}", f"--domain={DOMAIN}")
        scope += (f"--stack={STACK}-*", f"--domain={PREVIEW}.test")
        created = self.terminal.require("user", "create", "operator", "--role=operator", *scope, "--credentials")
        self.terminal.operator_credentials = created.strip()
        directory = self.cluster.lab.directory
        (directory / "backups").mkdir()
        self.terminal.require(
            "volume", "target", "create", f"--key-file={directory}/backup.key", TARGET, f"{directory}/backups"
        )

    # -- acting

    def deploy(
        self,
        actor: Actor,
        *options: str,
        changes: Mapping[str, Any] | None = None,
        files: Mapping[str, str] | None = None,
    ) -> Outcome:
        """Run `stack deploy`, or `up` for a project. `changes` and a project's `files` apply to this deploy only."""
        version, admin_options = f"v{self.version}", self.admin_route.options
        if self.is_project:
            self.checkout.write(version=version, changes=changes or {}, files=files or {}, admin_options=admin_options)
            return self._up(actor, *(UP_OPTIONS.get(option, option) for option in options))
        file = json.dumps(
            stack_of(
                self.image,
                self.storage,
                self.key_file,
                version=version,
                changes=changes or {},
                admin_options=admin_options,
            )
        )
        return self.attempt(
            "stack", "deploy", "-q", "--secrets=replace", *options, "-c-", STACK, actor=actor, stdin=file
        )

    def _up(self, actor: Actor, *options: str) -> Outcome:
        outcome = self.attempt("up", "-q", "--overwrite-hand-changes", *options, actor=actor)
        if outcome.has_succeeded and {"--no-wait", f"--name={PREVIEW}"}.isdisjoint(options):
            self.last_up = self.version, self.checkout.page, self.checkout.settings, self.specs()
        return outcome

    def specs(self) -> list[Any]:
        services = json.loads(self.cluster.pyswarm("service", "inspect", DATABASE, WEB, PROXY))
        return [service["Spec"] for service in services]

    def attempt(self, *arguments: str, actor: Actor = Actor.ADMIN, on: str = MANAGER, stdin: str = "") -> Outcome:
        """Run a command. If it fails, follow the first remedy that it printed."""
        outcome = self._run(*arguments, actor=actor, on=on, stdin=stdin)
        if outcome.status:
            self.follow_first_remedy(outcome)
        return outcome

    def _run(self, *arguments: str, actor: Actor = Actor.ADMIN, on: str = MANAGER, stdin: str = "") -> Outcome:
        """Only a manual rollback may remove the protected route, and it must warn of that."""
        route = self.admin_route
        if arguments[1:2] != ("rollback",) or not route.must_be_protected:
            return self.terminal.run(*arguments, actor=actor, on=on, stdin=stdin)
        route.must_be_protected = False
        outcome = self.terminal.run(*arguments, actor=actor, on=on, stdin=stdin)
        has_warned = any("warning" in line.lower() and ADMIN_PATH in line for line in outcome.output.splitlines())
        route.must_be_protected = outcome.status is not None and not has_warned
        return outcome

    def follow_first_remedy(self, outcome: Outcome, *, refusals_left: int = _REFUSALS_MAX) -> bool:
        """Return whether there was one. If it is refused in turn, follow the remedy of that refusal."""
        remedy = next(self._usable_remedies(outcome), None)
        if remedy is None:
            return False
        result = self._follow(remedy, outcome.host)
        if result is not None and result.status and refusals_left:
            self.follow_first_remedy(result, refusals_left=refusals_left - 1)
        return True

    def _usable_remedies(self, outcome: Outcome) -> Iterator[Remedy]:
        machines = self.machines
        for remedy in remedies_in(outcome.output):
            if remedy.needs_disk_of in machines.destroyed | machines.emptied:
                continue
            if remedy.chore is Chore.MOUNT_DISK and not machines.has_unmounted_disk(remedy.host):
                continue
            if NODE in remedy.arguments:
                database = {task.host for task in self.cluster.replicas(DATABASE)[:2]}
                others = [name for name in machines.usable_workers() if name not in database]
                if others:
                    yield replace(
                        remedy, arguments=tuple(others[0] if each == NODE else each for each in remedy.arguments)
                    )
            elif remedy.chore or machines.is_on(remedy.host or outcome.host):
                yield remedy

    def _follow(self, remedy: Remedy, host: str) -> Outcome | None:
        """The admin follows it, also for the operator."""
        self.remedies_followed += 1
        self.terminal.note("following the first remedy")
        if remedy.chore is Chore.MOUNT_DISK:
            self.machines.mount_disk(remedy.host)
            self._check_rows(within_seconds=_START_SECONDS)  # the next remedy would give up data
        elif remedy.chore is not None:
            self.machines.switch_on(remedy.host)
        else:
            confirmation = ("--yes",) if remedy.arguments[:2] in _CONFIRMED_COMMANDS else ()
            host = remedy.host or (host if remedy.arguments[0] == "leave" else MANAGER)
            return self._run(*remedy.arguments, *confirmation, on=host)
        return None

    # -- where the data is

    def database_host(self) -> str:
        """Wait until the volume is not being moved, and one task runs."""
        hosts: list[str] = []

        def is_settled() -> bool:
            is_moving = "moving" in self.volume_statuses()
            hosts[:] = (task.host for task in self.cluster.running(DATABASE))
            return len(hosts) == 1 and not is_moving

        self.cluster.until(is_settled, "one task of the database", 90)
        return hosts[0]

    def volume_statuses(self) -> str:
        """The command fails while a node is down, but still lists the other nodes' volumes."""
        listing = ("volume", "ls", "--nodes", f"--filter=name={self.volume}", "--format={{.Status}}")
        return self.cluster.lab.host(MANAGER).run("pyswarm", *listing, check=False).stdout

    def history(self, kind: str) -> list[str]:
        """Return the ids of the volume's backups, snapshots or copies."""
        rows = records(self.terminal.require("volume", "history", "--format=json", self.volume))
        return [row["ID"] for row in rows if row["Type"] == kind]

    def record_move(self, node_id: str, *, began: float) -> None:
        self._move_copy = node_id, self.ledger.source(f"the copy that a move left on node {node_id}", at=began)

    def sources_outside(self, host: str) -> list[Source]:
        """Return the data that would be left if this host lost its disk now."""
        sources = list(self.backups.values())
        other_nodes = {id for name, id in self.machines.node_ids().items() if name != host}
        if self._move_copy is not None and self._move_copy[0] in other_nodes:
            sources.append(self._move_copy[1])
        if self.storage == "standby":
            asked_at, status = time.monotonic(), cluster_status(self.cluster, self.volume)
            if status.HasField("standby_age_seconds") and not status.problems:
                sources.append(self.ledger.source("the standby", at=asked_at - status.standby_age_seconds))
        return sources

    def forget_copies(self) -> None:
        """After a disk was lost or a recovery, the user no longer knows which retained copies exist."""
        self._move_copy = None

    # -- checking

    def check_success(self, outcome: Outcome) -> None:
        if not self._check_rows(within_seconds=_START_SECONDS):
            command = " ".join(outcome.arguments)
            raise Violation(f"`pyswarm {command}` succeeded, and the site is down: {self.site.last_failure}")

    def check_identity(self, expected: str) -> None:
        """Check that the tasks have a new version or secret. The proxy may take a moment to drop the old ones."""

        def is_served() -> bool:
            return all(expected in (self.site.identity() or "") for _ in range(4))

        try:
            self.cluster.until(is_served, expected, _START_SECONDS)
        except TimeoutError:
            raise Violation(f"the site runs {self.site.identity()} instead of {expected}") from None

    def recover(self, after: Outcome | None = None) -> None:
        """Ask `why` and follow its first remedy, until the site answers. `after` may have warned with a remedy."""
        deadline = time.monotonic() + _RECOVERY_SECONDS
        warnings = [after] if after is not None and after.has_succeeded else []
        while not self._check_rows(within_seconds=3):
            if time.monotonic() > deadline:
                raise Violation(f"no remedy brought the site back: {self.site.last_failure}")
            answers = chain(warnings, (self.terminal.run("why", service) for service in (DATABASE, WEB, PROXY)))
            if any(map(self.follow_first_remedy, answers)):
                warnings = []

    def _check_rows(self, *, within_seconds: float) -> bool:
        """Return whether the site answers. Raises Violation if it does and lacks rows."""
        deadline = time.monotonic() + within_seconds
        while True:
            read_at, stored = time.monotonic(), self.site.rows()
            if stored is not None:
                break
            if read_at > deadline:
                return False
            time.sleep(0.3)
        if missing := self.ledger.missing(stored, read_at=read_at):
            lost = f"{len(missing)} rows are lost ({missing[0]} to {missing[-1]})"
            raise Violation(f"{lost}; the site must have {self.ledger.required_of}")
        self.ledger.accept(stored)
        return True
