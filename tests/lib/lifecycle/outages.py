"""Steps that take the site down, by a command or by a fault. While it is down, the user runs one more command."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from lib.lifecycle import actions
from lib.lifecycle.actions import Action, Turn
from lib.lifecycle.predictions import predicted_loss
from lib.lifecycle.site import DATABASE, STACK
from lib.lifecycle.terminal import MANAGER, Outcome, Violation

_PATIENCE_SECONDS = 10.0


def redeploy(turn: Turn) -> Outcome:
    """Remove the stack and deploy it again."""
    removal = turn.attempt("stack", "rm", STACK)
    if not removal.has_succeeded:
        return removal
    _meanwhile(turn, (do_nothing, actions.back_up, move_volume, reboot_database_host))
    return actions.deploy(turn)


def scale_to_zero(turn: Turn) -> Outcome:
    turn.attempt("service", "scale", f"{DATABASE}=0")
    _meanwhile(turn, (actions.prune, actions.prune, actions.back_up, move_volume, reboot_database_host))
    return turn.attempt("service", "scale", f"{DATABASE}=1")


def remove_volume(turn: Turn) -> None:
    """A user's mistake: the volume seems unused while the database has no replica."""
    world = turn.world
    turn.attempt("service", "scale", f"{DATABASE}=0")
    host = world.cluster.lab.host(turn.database)
    world.cluster.until(
        lambda: not host.run("pyswarm", "ps", "-aq", f"-fvolume={turn.volume}").stdout, "the task's end"
    )
    survivors = world.sources_outside(turn.database)
    if world.terminal.run("volume", "rm", turn.volume, on=turn.database).has_succeeded:
        world.ledger.lose_volume(survivors, at=time.monotonic())
        world.forget_copies()
    turn.attempt("service", "scale", "--detach", f"{DATABASE}=1")


def power_off(turn: Turn) -> None:
    """A worker that does not have the database stays off until the workers are repaired."""
    host = turn.random.choice((turn.database, turn.database, turn.other))
    with predicted_loss(turn, host):
        turn.world.machines.switch_off(host)
    commands = (
        do_nothing,
        _deploy_impatiently,
        actions.back_up,
        move_volume,
        _remove_database_node,
        _remove_and_deploy_stack,
    )
    _meanwhile(turn, commands)


def interrupt(turn: Turn) -> None:
    """Reboot a machine, the manager included, a moment after an operation has begun."""
    operations = (
        ("volume", "move", turn.volume, "--to", turn.other, "--detach"),
        ("volume", "backup", turn.volume, "--detach"),
        ("service", "update", "--force", DATABASE, "--detach"),
        ("node", "update", "--availability=drain", turn.database),
    )
    world = turn.world
    world.attempt(*turn.random.choice(operations))
    time.sleep(turn.random.uniform(0, 2))
    host = turn.random.choice((turn.database, turn.other, MANAGER))
    world.machines.switch_off(host)
    world.machines.switch_on(host)
    world.forget_copies()


def fall_silent(turn: Turn) -> None:
    host = turn.world.cluster.lab.host(turn.random.choice((turn.database, turn.other, MANAGER)))
    seconds = turn.random.randint(5, 15)
    turn.world.terminal.note(f"{host.name} is silent for {seconds} s")
    members = turn.world.machines.node_ids().keys()
    host.partition()
    time.sleep(seconds)
    host.heal()
    turn.world.machines.wait_until_ready(*members)


def switch_all_off(turn: Turn) -> None:
    """The machines are stopped for the night, and start in any order."""
    machines = turn.world.machines
    members = sorted(filter(machines.is_on, machines.node_ids()))
    for name in members:
        machines.switch_off(name)
    for name in turn.random.sample(members, len(members)):
        machines.boot(name)
    machines.wait_until_ready(*members)


def miss_root_rotation(turn: Turn) -> None:
    """The database's node is off during a forced rotation, so it can come back only as a new node."""
    with predicted_loss(turn, turn.database):
        turn.world.machines.switch_off(turn.database)
    actions.rotate_root(turn)


def unmount_disk(turn: Turn) -> None:
    machines = turn.world.machines
    machines.switch_off(turn.database)
    machines.take_disk(turn.database, is_whole_data_root=turn.random.random() < 0.5, is_destroyed=False)
    machines.switch_on(turn.database)
    _meanwhile(turn, (do_nothing, _deploy_impatiently, actions.back_up, actions.prune, _remove_and_deploy_stack))


def lose_disk(turn: Turn) -> None:
    machines = turn.world.machines
    with _losing_volume(turn):
        machines.take_disk(turn.database, is_whole_data_root=turn.random.random() < 0.5, is_destroyed=True)
    machines.switch_on(turn.database)
    _wait_until_noticed(turn)
    _meanwhile(turn, (*_AFTER_LOSS, actions.prune))


def lose_machine(turn: Turn) -> None:
    with predicted_loss(turn, turn.database), _losing_volume(turn):
        turn.world.machines.destroy(turn.database)
    _meanwhile(turn, (*_AFTER_LOSS, _remove_database_node, actions.repair_workers))


@contextmanager
def _losing_volume(turn: Turn) -> Iterator[None]:
    world = turn.world
    survivors = world.sources_outside(turn.database)
    world.machines.switch_off(turn.database)
    yield
    world.ledger.lose_volume(survivors, at=time.monotonic())
    world.forget_copies()


def _wait_until_noticed(turn: Turn) -> None:
    """Until the managers know of the loss, they take a restore as the wish to return to an older state."""
    world = turn.world

    def is_noticed() -> bool:
        if "lost" in world.volume_statuses() or world.site.rows() is not None:
            return True
        if 'relation "orders" does not exist' in world.site.last_failure:
            raise Violation(f"the database started on an empty volume; the site must have {world.ledger.required_of}")
        return False

    world.cluster.until(is_noticed, "the loss", 90)


def _meanwhile(turn: Turn, choices: Sequence[Action]) -> None:
    turn.random.choice(choices)(turn)


def do_nothing(_: Turn) -> None:
    """The user only asks `why`."""


def move_volume(turn: Turn) -> Outcome:
    turn.world.forget_copies()
    return turn.attempt("volume", "move", turn.volume, "--to", turn.other)


def reboot_database_host(turn: Turn) -> None:
    turn.world.machines.switch_off(turn.database)
    turn.world.machines.switch_on(turn.database)


def _remove_database_node(turn: Turn) -> Outcome:
    return turn.attempt("node", "rm", turn.database)


def _remove_and_deploy_stack(turn: Turn) -> Outcome:
    turn.attempt(*(("down",) if turn.world.is_project else ("stack", "rm", STACK)))
    return turn.world.deploy(turn.actor, "--detach")


def _deploy_impatiently(turn: Turn) -> Outcome:
    with turn.world.terminal.interrupting_after(_PATIENCE_SECONDS):
        turn.world.version += 1
        return turn.world.deploy(turn.actor)


def _restore_latest(turn: Turn) -> Outcome:
    outcome = turn.attempt("volume", "restore", "--yes", turn.volume)
    if outcome.has_succeeded and not outcome.is_plain_success:
        turn.world.follow_first_remedy(outcome)
    return outcome


def _fail_over(turn: Turn) -> Outcome:
    return turn.attempt("volume", "failover", "--yes", turn.volume)


_AFTER_LOSS = (do_nothing, _deploy_impatiently, actions.back_up, _restore_latest, _fail_over, _remove_and_deploy_stack)
