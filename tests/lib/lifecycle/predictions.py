"""Ask `pyswarm why --without` before a node is lost, and compare its answer with what happens."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from lib.lifecycle.actions import Turn
from lib.lifecycle.terminal import Actor, Violation
from lib.lifecycle.world import LifecycleWorld
from msgspec import json

from pyswarm.proto.model.node_loss import NodeLoss, NodeLossReport, Outcome

_RESTART_SECONDS = 90.0
_UNAFFECTED = "unaffected"
_PROMISES = (_UNAFFECTED, Outcome.KEEPS_SERVING, Outcome.RESTARTS)


@contextmanager
def predicted_loss(turn: Turn, host: str) -> Iterator[None]:
    """The block switches the host off. Afterwards its node is down, and every promised service has a running task."""
    world = turn.world
    question = ("why", "--without", world.machines.node_ids()[host])
    world.terminal.run(*question, actor=Actor.OPERATOR)  # the terminal checks what the operator may read
    (loss,) = json.decode(world.terminal.run(*question, "--format=json").stdout, type=NodeLossReport).losses
    if host == turn.database:
        _check_volume(world, loss, host)
    names = world.cluster.pyswarm("service", "ls", "--format={{.Name}}").split()
    predicted = dict.fromkeys(filter(world.cluster.running, names), _UNAFFECTED)
    predicted |= {service.name: service.outcome for service in loss.services}
    yield
    world.machines.wait_until_down(host)
    for name in (name for name, outcome in predicted.items() if outcome in _PROMISES):
        try:
            world.cluster.until(partial(_runs_without, world, name, host), f"a task of {name}", _RESTART_SECONDS)
        except TimeoutError:
            raise Violation(f"{name} without {host}: predicted `{predicted[name]}`, but it stays down") from None
    for name, outcome in predicted.items():
        is_running = outcome in _PROMISES or _runs_without(world, name, host)
        comparison = f"{name} without {host}: predicted `{outcome}`, and it {'runs' if is_running else 'is down'}"
        if is_running and outcome == Outcome.STAYS_DOWN:
            raise Violation(comparison)
        world.terminal.note(comparison)


def _check_volume(world: LifecycleWorld, loss: NodeLoss, host: str) -> None:
    item = next((item for item in loss.data if item.name == world.volume), None)
    if item is None:
        raise Violation(f"the prediction for {host} does not name its volume {world.volume}")
    if item.is_lost and world.backups:
        raise Violation(f"the prediction for {host} overlooks the backups of {world.volume}")


def _runs_without(world: LifecycleWorld, service: str, host: str) -> bool:
    return any(task.host != host for task in world.cluster.running(service))
