"""The commands of a cluster's life. Each action may be refused, and several also run while the site is down.

An action returns the outcome of the command whose success promises a working site, or None if there is no such command.
"""

import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from lib.lifecycle.site import DATABASE, SECRET, STACK, WEB
from lib.lifecycle.terminal import Actor, Outcome, Violation
from lib.lifecycle.world import LifecycleWorld


@dataclass(frozen=True)
class Turn:
    """`database` is the host that had the volume when the step began, and `other` is another usable worker."""

    world: LifecycleWorld
    actor: Actor
    random: Random
    database: str
    other: str

    @property
    def volume(self) -> str:
        return self.world.volume

    def attempt(self, *arguments: str) -> Outcome:
        return self.world.attempt(*arguments, actor=self.actor)

    def some_worker(self) -> str:
        return self.random.choice((self.database, self.other))


Action = Callable[[Turn], Outcome | None]

_BROKEN_VERSIONS = (
    ("proxy", {"environment": {"LISTEN": "127.0.0.1:8000"}}),
    ("web", {"environment": {"FAULT": "import"}}),
    ("web", {"environment": {"FAULT": "worker"}}),
    ("web", {"entrypoint": ["/missing"]}),
    ("web", {"healthcheck": {"test": "false", "interval": "1s", "retries": 1}}),
)


def deploy(turn: Turn) -> Outcome:
    turn.world.version += 1
    outcome = turn.world.deploy(turn.actor, *turn.random.choice(((), ("--prune",))))
    if outcome.is_plain_success:
        turn.world.check_identity(f"v{turn.world.version} ")
    return outcome


def deploy_broken(turn: Turn) -> Outcome | None:
    """The user deploys a good version afterwards, so that a later rollback may return to the broken one."""
    policy = {"failure_action": turn.random.choice(("pause", "rollback"))}
    service, keys = turn.random.choice(_BROKEN_VERSIONS)
    outcome = turn.world.deploy(turn.actor, changes={service: {**keys, "update_config": policy}})
    if outcome.is_plain_success:
        turn.world.check_success(outcome)
        raise Violation("a broken version was deployed with success")
    if turn.random.random() < 0.5:
        return None
    turn.world.recover()
    return deploy(turn)


def roll_back(turn: Turn) -> Outcome:
    command = turn.random.choice(
        (("service", "rollback", WEB), ("service", "rollback", DATABASE), ("stack", "rollback", STACK))
    )
    return turn.attempt(*command, "-q")


def scale(turn: Turn) -> Outcome:
    return turn.attempt("service", "scale", f"{WEB}={turn.random.randint(1, 4)}")


def restart(turn: Turn) -> Outcome:
    return turn.attempt("service", "update", "-q", "--force", turn.random.choice((WEB, DATABASE, DATABASE)))


def rebalance(turn: Turn) -> Outcome:
    return turn.attempt("service", "rebalance")


def rotate_secret(turn: Turn) -> Outcome:
    world = turn.world
    world.key_file.write_text(f"key-{turn.random.randrange(10**6)}")
    outcome = turn.attempt("secret", "rotate", "-q", SECRET, str(world.key_file))
    if outcome.is_plain_success:
        world.check_identity(world.key_file.read_text())
    return outcome


def prune(turn: Turn) -> Outcome:
    for kind in ("secret", "config", "network"):
        turn.attempt(kind, "prune", "--force")
    host = turn.some_worker()
    if not turn.world.machines.is_on(host):
        host = turn.other
    turn.world.attempt("system", "prune", "--force", "--volumes", on=host)
    return turn.world.attempt("volume", "prune", "--force", "--all", on=host)


def back_up(turn: Turn) -> Outcome:
    world, began = turn.world, time.monotonic()
    outcome = turn.attempt("volume", "backup", turn.volume)
    if outcome.has_succeeded:
        ids = world.history("backup")
        if gone := world.backups.keys() - ids:
            raise Violation(f"backups of today are gone: {', '.join(sorted(gone))}")
        if ids[0] in world.backups:
            raise Violation("the backup succeeded, and is not listed")
        world.backups[ids[0]] = world.ledger.source(f"backup {ids[0]}", at=began)
    return outcome


def restore(turn: Turn) -> Outcome:
    world = turn.world
    id = list(world.backups)[-turn.random.randint(1, 3) :][0]
    outcome = turn.attempt("volume", "restore", "--yes", turn.volume, id)
    if outcome.has_succeeded:
        world.ledger.restore(world.backups[id], at=time.monotonic())
    return outcome


def return_to_snapshot(turn: Turn) -> Outcome:
    """A `local` volume has no snapshots, which the command must say."""
    world, began, name = turn.world, time.monotonic(), f"before-{turn.random.randrange(10**6)}"
    if not (outcome := turn.attempt("volume", "snapshot", turn.volume, name)).has_succeeded:
        return outcome
    if (outcome := turn.attempt("volume", "restore", "--yes", turn.volume, name)).has_succeeded:
        world.ledger.restore(world.ledger.source(f"snapshot {name}", at=began), at=time.monotonic())
        turn.attempt("volume", "discard", "--yes", turn.volume, name)
    return outcome


def move(turn: Turn) -> Outcome:
    return _with_move_recorded(turn, "volume", "move", turn.volume, "--to", turn.other)


def drain(turn: Turn) -> Outcome | None:
    """The node stays drained until the workers are repaired."""
    return _with_move_recorded(turn, "node", "update", "--availability=drain", "--wait", turn.some_worker())


def _with_move_recorded(turn: Turn, *arguments: str) -> Outcome:
    world, began = turn.world, time.monotonic()
    node_id = world.machines.node_ids().get(turn.database, "")
    outcome = turn.attempt(*arguments)
    if outcome.is_plain_success:
        world.check_success(outcome)
        if world.database_host() != turn.database:
            world.record_move(node_id, began=began)
    return outcome


def leave(turn: Turn) -> Outcome | None:
    host = turn.some_worker()
    outcome = turn.world.attempt("leave", *turn.random.choice(((), ("--drain",))), on=host)
    turn.world.forget_copies()
    return outcome


def remove_node(turn: Turn) -> Outcome:
    host = turn.some_worker()
    return turn.attempt("node", "rm", turn.world.machines.node_ids().get(host, host))


def rotate_root(turn: Turn) -> Outcome:
    """Workers that are off are skipped, and have to join again."""
    world, machines = turn.world, turn.world.machines
    absent = {name for name in machines.workers if name not in machines.node_ids()}
    outcome = turn.attempt("ca", "--rotate", "--quiet", "--force")
    if outcome.has_succeeded:
        machines.locked_out |= absent
        (digest,) = re.findall(r"digest is (\w+)", outcome.output)
        credentials = world.terminal.require("context", "update", "--root-digest", digest, actor=Actor.OPERATOR)
        world.terminal.operator_credentials = credentials.strip()
    return outcome


def repair_workers(turn: Turn) -> None:
    turn.world.machines.repair()
