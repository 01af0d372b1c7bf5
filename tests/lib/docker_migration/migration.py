"""Run `pyswarm migrate` against the hosts of migration_lab.py, and check what must hold throughout.

The checks look at the hosts' processes and files directly, and trust neither Docker's nor pyswarm's reports.
"""

import base64
import json
import re
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path
from typing import Any

from lib.applications import postgres
from lib.docker_api.docker_hosts import inside
from lib.docker_migration.migration_lab import (
    CONFIG,
    NOTES_PORT,
    POSTGRES_IMAGE,
    RENDERED_SECRET,
    SECRET_MARK,
    SECRETS,
    TEMPLATED_SECRET,
    WAIT_SECONDS,
    WEB_PORT,
    DockerSite,
    migration_lab,
)

DOCKER, PYSWARM = "Docker", "pyswarm"
COMMAND_SECONDS = 600.0
_ROW_PAUSE_SECONDS = 0.2
_SCAN_SECONDS = 0.2
_KILLS_MAX = 150


@dataclass(frozen=True)
class Server:
    """A running web or database server. `folder` is its data in the container, and `root` the container's root."""

    host: str
    folder: str
    system: str
    root: Path


class Migration:
    def __init__(self, site: DockerSite) -> None:
        self.site = site
        self.secret_source = site.folder / "secret-source"
        self.secret_source.write_bytes(SECRETS[TEMPLATED_SECRET])
        self.rows = postgres.RowWriter(site.cluster, site.database_host.name)
        self._row_times: list[float] = []
        self._violations: set[str] = set()
        self._notes: dict[tuple[str, str], str] = defaultdict(str)
        """What the file `notes` must contain, by host and folder."""
        self._numbers = count()
        (site.laptop.home / "tmp").mkdir()
        site.laptop.environment |= {"TMPDIR": f"{site.laptop.home}/tmp", "PYTHONPATH": str(Path(__file__).parents[2])}

    # -- commands

    def run(self, command: str, *arguments: str, status: int = 0) -> str:
        """Run `pyswarm migrate COMMAND` on the laptop, and return all that it printed."""
        exit_status, output = self.attempt(command, *arguments)
        assert exit_status == status, output
        return output

    def attempt(self, command: str, *arguments: str) -> tuple[int, str]:
        return self._run(("pyswarm",), command, *arguments)

    def run_until_next_step(self, steps: Path, command: str, *arguments: str) -> str | None:
        """Kill the command at the first step that `steps` does not list and return that; None if it completed."""
        steps.touch()
        status, output = self._run(
            (sys.executable, "-m", "lib.docker_migration.killed_migration", str(steps)), command, *arguments
        )
        assert status in (0, -signal.SIGKILL), f"after the steps\n{steps.read_text()}\n{output}"
        return steps.read_text().splitlines()[-1] if status else None

    def kill_at_each_step(self, command: str, *arguments: str) -> list[str]:
        """Run the command again after each kill until it completes, and return the steps."""
        steps = self.site.folder / f"steps-{next(self._numbers)}"
        for _ in range(_KILLS_MAX):
            if self.run_until_next_step(steps, command, *arguments) is None:
                return steps.read_text().splitlines()
        raise AssertionError(f"`{command}` does not complete:\n{steps.read_text()}")

    def form_cluster(self) -> None:
        """Run the `init` and `join` commands that `plan` prints."""
        token = ""
        for machine, command in plan_commands(self.run("plan")):
            result = self.site.laptop.run("ssh", machine, command.replace("TOKEN", token))
            assert result.returncode == 0, result
            token = result.stdout.strip()
        hosts = len(self.site.hosts)
        self.site.cluster.until(
            lambda: [node["Status"] for node in self.site.lab.nodes()] == ["Ready"] * hosts, "the nodes", WAIT_SECONDS
        )

    def database_restart_seconds(self) -> float:
        """Return the seconds that PostgreSQL itself takes to stop and to start, in a container of its own."""
        host = self.site.database_host.name
        script = """
            start() { /entry.sh 2> /dev/null & until pg_isready -qh /tmp; do sleep 0.05; done; }
            start; cut -d' ' -f1 /proc/uptime
            kill -INT $!; wait; start; cut -d' ' -f1 /proc/uptime"""
        times = self.site.docker("run", "--rm", "--network=none", POSTGRES_IMAGE, "sh", "-c", script, on=host).split()
        return float(times[1]) - float(times[0])

    def _run(self, program: tuple[str, ...], command: str, *arguments: str) -> tuple[int, str]:
        flags = [f"--machine=root@{host.name}" for host in self.site.hosts]
        if command == "switch" and self.site.has_swarm:
            flags.append(f"--secret-source={TEMPLATED_SECRET}={self.secret_source}")
        # A file, because the processes that outlive a killed command would keep a pipe open.
        log = self.site.folder / f"command-{next(self._numbers)}.log"
        with log.open("wb") as output:
            status = subprocess.run(
                self.site.lab.switch.command(*program, "migrate", command, *flags, *arguments),
                env=self.site.laptop.environment, cwd=self.site.laptop.home, stdin=subprocess.DEVNULL, stdout=output,
                stderr=output, timeout=COMMAND_SECONDS, check=False,
            ).returncode  # fmt: skip
        text = log.read_text()
        print(f"$ pyswarm migrate {command} {' '.join(arguments)}\n{text}")
        assert "Traceback" not in text, text
        assert not self._violations, text
        return status, text

    # -- checks

    def check(self, *, shop: str, notes: str) -> None:
        """Assert that these systems run the stack and the project, with all data so far. Then write more data."""
        manager, database_host = self.site.manager.name, self.site.database_host.name
        expected = {(host.name, "/state", shop) for host in self.site.hosts}
        expected |= {(database_host, postgres.DATA, shop), (manager, "/cache", shop)}
        expected |= {(manager, "/notes", notes), (manager, "/site", notes)}
        self.rows.wait_for_rows("the last command", 2)
        with suppress(TimeoutError):  # the assertion shows the difference
            self.site.cluster.until(lambda: set(self.servers()) == expected, "the servers", 15)
        servers = self.servers()
        assert set(servers) == expected
        acknowledged = set(self.rows.acknowledged)
        assert acknowledged <= self.rows.stored()
        assert not (servers[database_host, postgres.DATA, shop].root / "data/overlaps").exists()
        for server in servers.values():
            self._check_and_extend_notes(server)
        web = servers[manager, "/cache", shop].root
        secrets = {file.name: file.read_bytes() for file in (web / "run/secrets").iterdir()}
        assert secrets == {name: SECRETS[name] for name in ("password", "keystore")} | {"dsn": RENDERED_SECRET}
        assert (web / "etc/settings").read_text() == CONFIG
        for port, folder in ((WEB_PORT, "/cache"), (NOTES_PORT, "/site")):
            page = self.site.laptop.run("curl", "-fsS", "-m", "10", f"{self.site.manager.address}:{port}/notes")
            assert page.stdout == self._notes[manager, folder], page.stderr
        assert not self._violations

    def _check_and_extend_notes(self, server: Server) -> None:
        file, key = server.root / server.folder.lstrip("/") / "notes", (server.host, server.folder)
        assert (file.read_text() if file.exists() else "") == self._notes[key], server
        self._notes[key] += f"{server.host} {server.system} {next(self._numbers)}\n"
        file.write_text(self._notes[key])

    def check_stack_files_restart_nothing(self) -> None:
        servers = self.servers()
        for name in ("shop", "notes"):
            self.site.cluster.pyswarm("stack", "deploy", "-c", f"{self.site.laptop.home}/stacks/{name}.yaml", name)
        self.check(shop=PYSWARM, notes=PYSWARM)
        assert self.servers() == servers

    def check_finished(self, output: str) -> None:
        """Assert that the swarm is gone, and that the data survives the removals that `finish` printed."""
        removals = re.findall(r"old copies on (\S+): (docker .*)", output)
        assert len(removals) == len(self.site.hosts), output
        for machine, command in removals:
            result = self.site.laptop.run("ssh", machine, command)
            assert result.returncode == 0, f"{result}\n{output}"
        for host in self.site.hosts:
            assert self.site.docker("info", "--format={{.Swarm.LocalNodeState}}", on=host.name) == "inactive\n"
            assert self.site.docker("volume", "ls", "--quiet", on=host.name) == ""
        self.check(shop=PYSWARM, notes=PYSWARM)

    def check_no_secret_leaked(self) -> None:
        """Search the hosts' disks, the laptop, every command's output, ssh's command lines and Docker's events."""
        for host in self.site.hosts:
            events = self.site.docker("events", "--since=1", f"--until={time.time():.0f}", on=host.name)
            (self.site.folder / f"events-{host.name}").write_text(events)
        # Base64 depends on the offset in the text, and its first and last characters on the neighbouring bytes.
        encoded = [base64.b64encode(b"." * offset + SECRET_MARK)[4:-4] for offset in range(3)]
        patterns = b"\n".join((SECRET_MARK, SECRET_MARK.hex().encode(), *encoded))
        search = ("grep", "--recursive", "--files-with-matches", "--fixed-strings", "--file=-", self.site.folder)
        files = subprocess.run(search, input=patterns, capture_output=True, env={"LC_ALL": "C"}, check=False).stdout
        assert files.decode().splitlines() == [str(self.secret_source)]

    def docker_objects(self) -> dict[tuple[str, str], Any]:
        """Return Docker's objects by kind and id, apart from the containers of tasks."""
        objects = {}
        for kind in ("service", "secret", "config", "node"):
            ids = self.site.docker(kind, "ls", "--quiet").split()
            objects |= {
                (kind, each["ID"]): each["Spec"] for each in json.loads(self.site.docker(kind, "inspect", *ids))
            }
        listings = ("volume ls", "image ls", "network ls --filter=scope=local")
        for host in self.site.hosts:
            for listing in (*listings, "container ls --all --filter=label=com.docker.compose.project"):
                ids = self.site.docker(*listing.split(), "--quiet", on=host.name).split()
                objects |= {(f"{listing.split()[0]} on {host.name}", id): None for id in ids}
        overlays = self.site.docker("network", "ls", "--quiet", "--filter=scope=swarm").split()
        return objects | {("network", id): None for id in overlays}

    def longest_gap_since(self, start: float) -> float:
        """Return the longest time without an acknowledged row since `start`, a monotonic time."""
        times = [start, *(row_time for row_time in self._row_times if row_time > start)]
        return max(later - earlier for earlier, later in pairwise(times))

    # -- watching

    def servers(self) -> dict[tuple[str, str, str], Server]:
        """Return the running servers by host, folder and system. Records a secret in any command line."""
        servers = {}
        for host in self.site.hosts:
            for process in inside(host, Path("/proc")).glob("[0-9]*"):
                with suppress(FileNotFoundError, ProcessLookupError):
                    command = (process / "cmdline").read_bytes()
                    if SECRET_MARK in command:
                        self._violations.add(f"a secret is in a command line on {host.name}: {command!r}")
                    if command.startswith((b"httpd\0", b"postgres\0-c\0")):
                        folder = command.split(b"\0")[-2].decode() if command.startswith(b"httpd") else postgres.DATA
                        system = DOCKER if f"/{host.name}.docker/" in (process / "cgroup").read_text() else PYSWARM
                        # The first process is the server; the others serve one request.
                        servers.setdefault(
                            (host.name, folder, system), Server(host.name, folder, system, process / "root")
                        )
        return servers

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Insert rows, and look for a server that runs in both systems at once."""
        stop = threading.Event()

        def doubles() -> set[tuple[str, str]]:
            servers = self.servers()
            return {
                (host, folder)
                for host, folder, _ in servers
                if {(host, folder, DOCKER), (host, folder, PYSWARM)} <= set(servers)
            }

        def watch() -> None:
            while not stop.wait(_SCAN_SECONDS):
                if first := doubles():  # a scan is not atomic, so a second one must confirm it
                    self._violations |= {f"{each} runs in both systems" for each in first & doubles()}

        def record_row() -> None:
            self._row_times.append(time.monotonic())
            stop.wait(_ROW_PAUSE_SECONDS)

        thread = threading.Thread(target=watch)
        thread.start()
        try:
            with self.rows.writing(record_row):
                yield
        finally:
            stop.set()
            thread.join()


def plan_commands(plan: str) -> list[tuple[str, str]]:
    """Return the machine and the command of each step with which a plan forms the cluster."""
    return re.findall(r"^ +on (\S+): (pyswarm .*)$", plan, re.MULTILINE)


@contextmanager
def running_migration() -> Iterator[Migration]:
    """Docker runs `shop` and `notes` on two hosts, and a client inserts rows. There is no pyswarm cluster yet."""
    with migration_lab() as site:
        site.deploy_stack()
        site.deploy_project()
        migration = Migration(site)
        with migration.watching():
            migration.check(shop=DOCKER, notes=DOCKER)
            yield migration
