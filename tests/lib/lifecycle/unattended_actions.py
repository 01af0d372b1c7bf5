"""Alerts, notifications, rolling reboots and the floating address."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from lib.labs.cluster import records
from lib.lifecycle import actions
from lib.lifecycle.actions import Turn
from lib.lifecycle.terminal import Actor, Outcome, Violation
from lib.lifecycle.world import LifecycleWorld
from lib.monitoring.notification_receivers import HttpReceiver
from lib.network.mesh_machines import socket_in

from pyswarm.deploy.lab.topology import GATEWAY
from pyswarm.worker.kernel import namespaces

FLOATING_ADDRESSES = ("10.77.9.1", "10.77.9.2")

_ALERTS_OF_RECENT_EVENTS = frozenset(
    {"PyswarmTasksFailing", "PyswarmRouteErrors", "PyswarmLeaderChangesOften", "PyswarmVolumeDiverged"}
)
"""They outlast their cause: the counters by some minutes, and a diverged copy until the user discards it."""

_ALERTS_OF_TEST_MACHINE = frozenset({"PyswarmSlowFsync", "PyswarmDiskAlmostFull"})
_DESTINATION, _TOKEN = "on-call", "token-in-the-url"
_SETTLE_SECONDS = 60.0
_REBOOT_SECONDS_PER_NODE = 200.0


def list_alerts(turn: Turn) -> None:
    """Once the workers are repaired, a good version is deployed and the data is backed up, nothing is wrong."""
    world = turn.world
    world.terminal.require("alerts", actor=turn.actor)
    if not (_repair_cluster(turn) and actions.back_up(_as_admin(turn)).is_plain_success):
        return
    _change_rolled_back_services(world)
    rules: set[str] = set()

    def is_quiet() -> bool:
        nonlocal rules
        rules = {alert["Alert"] for alert in records(world.cluster.pyswarm("alerts", "--format=json"))}
        rules -= _ALERTS_OF_RECENT_EVENTS | _ALERTS_OF_TEST_MACHINE
        return not rules

    try:
        world.cluster.until(is_quiet, "no alerts", _SETTLE_SECONDS)
    except TimeoutError:
        world.terminal.run("alerts")
        raise Violation(f"a healthy cluster has alerts: {', '.join(sorted(rules))}") from None


def notify(turn: Turn) -> None:
    """Add a destination, test it during a silence, and remove it. No command prints the secret of its URL."""
    terminal = turn.world.terminal
    with namespaces.within(_outside(turn.world), lambda: HttpReceiver(GATEWAY)) as receiver:
        url = f"{receiver.url}/{_TOKEN}"
        if turn.actor is Actor.OPERATOR:
            _require_refusal(turn, "notify", "add", _DESTINATION, url)
            _require_refusal(turn, "notify", "silence", "--for=1h")
            return
        output = terminal.require("notify", "add", _DESTINATION, stdin=url)
        for command in (("silence", "--for=1h"), ("test", _DESTINATION), ("ls",), ("silence", "--end")):
            output += terminal.require("notify", *command)
        terminal.require("notify", "rm", _DESTINATION)
    if f"/{_TOKEN}" not in [request.path for request in receiver.requests]:
        raise Violation("`pyswarm notify test` succeeded, and no message arrived")
    if _TOKEN in output:
        raise Violation("a command printed the secret of a destination's URL")
    if terminal.require("notify", "ls", "-q").strip():
        raise Violation("a removed destination is still listed")


def reboot_nodes(turn: Turn) -> Outcome | None:
    """Each node gets a new boot and is active again. The run then checks the rows."""
    world, lab = turn.world, turn.world.cluster.lab
    if turn.actor is Actor.OPERATOR:
        _require_refusal(turn, "node", "reboot", "--yes", "--detach", turn.other)
        return None
    names = turn.random.choice(([turn.database], [turn.other], list(lab.hosts)))
    if not _repair_cluster(turn):
        return None
    selection = ["--all"] if len(names) > 1 else names
    boots = {name: lab.host(name).init for name in names}
    world.terminal.require("node", "reboot", "--dry-run", *selection)
    outcome = turn.attempt("node", "reboot", "--yes", "--detach", *selection)
    if not outcome.has_succeeded:
        return outcome
    world.forget_copies()

    def has_ended() -> bool:
        lab.refresh()
        return ", ended " in world.cluster.pyswarm("node", "reboot", "--status")

    try:
        world.cluster.until(has_ended, "the rolling reboot to end", _REBOOT_SECONDS_PER_NODE * len(names))
    finally:
        world.terminal.run("node", "reboot", "--status")
    lab.refresh()
    if skipped := [name for name in names if lab.host(name).init == boots[name]]:
        raise Violation(f"the rolling reboot ended without rebooting {', '.join(skipped)}")
    if world.machines.usable_workers() != world.machines.workers:
        raise Violation("the rolling reboot left a worker down or drained")
    return outcome


def change_floating_address(turn: Turn) -> Outcome | None:
    """Set, change or remove it. `check_floating_address` follows it through the later steps."""
    address = turn.random.choice((*FLOATING_ADDRESSES, *[""] * bool(turn.world.floating_address)))
    if turn.actor is Actor.OPERATOR:
        _require_refusal(turn, "update", f"--floating-address={address}")
        return None
    outcome = turn.attempt("update", f"--floating-address={address}")
    if outcome.has_succeeded:
        turn.world.floating_address = address
    elif turn.world.machines.usable_workers() == turn.world.machines.workers:
        raise Violation(f"the floating address was refused: {outcome.stderr.strip()}")
    return outcome


def check_floating_address(world: LifecycleWorld) -> None:
    """Exactly one host holds the address and accepts connections there, and none holds a former one."""
    address = world.floating_address
    if address is None:
        return

    def held_addresses() -> list[str]:
        words = [word for host in world.cluster.up() for word in host.run("ip", "-4", "-o", "address").stdout.split()]
        return [ip for word in words if (ip := word.partition("/")[0]) in FLOATING_ADDRESSES]

    def accepts_connections() -> bool:
        with socket_in(_outside(world), address) as client:
            client.settimeout(2)
            return client.connect_ex((address, 443)) == 0

    expected = [address] if address else []
    _wait_until(world, lambda: held_addresses() == expected, f"the hosts to hold exactly {expected}")
    if address:
        _wait_until(world, accepts_connections, f"{address} to accept connections")


def _repair_cluster(turn: Turn) -> bool:
    """Bring back every worker, and replace a broken or paused update. Return whether that succeeded."""
    turn.world.machines.repair()
    turn.world.recover()
    return actions.deploy(_as_admin(turn)).is_plain_success


def _change_rolled_back_services(world: LifecycleWorld) -> None:
    """The alert about a rollback lasts until its service changes, and a good deploy may change only another one."""
    for alert in records(world.cluster.pyswarm("alerts", "--format=json")):
        if alert["Alert"] == "PyswarmUpdateRolledBack":
            for option in ("--label-add=rollback=seen", "--label-rm=rollback"):
                world.terminal.require("service", "update", "--detach", option, alert["Subject"])


def _as_admin(turn: Turn) -> Turn:
    return replace(turn, actor=Actor.ADMIN)


def _require_refusal(turn: Turn, *arguments: str) -> None:
    if turn.world.terminal.run(*arguments, actor=turn.actor).has_succeeded:
        raise Violation(f"the operator was allowed to run `pyswarm {' '.join(arguments)}`")


def _outside(world: LifecycleWorld) -> Path:
    switch = world.cluster.lab.switch.process
    assert switch is not None
    return Path(f"/proc/{switch.pid}/ns/net")


def _wait_until(world: LifecycleWorld, condition: Callable[[], bool], description: str) -> None:
    try:
        world.cluster.until(condition, description, _SETTLE_SECONDS)
    except TimeoutError:
        raise Violation(f"waited {_SETTLE_SECONDS:.0f} s for {description}") from None
