"""Rolling updates, canaries and rollbacks."""

from lib.shapes.parts import NOW, Work, nodes, nodes_for, reconciled, replicas, shape
from lib.specs.builders import a_revision, a_service
from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.proto.model.objects import Listeners, Node, PortWait, Service, TaskStatus, UpdateStatus
from pyswarm.proto.model.spec import PortConfig, UpdateConfig
from pyswarm.proto.model.states import (
    FailureAction,
    TaskState,
    UpdateOrder,
    UpdateState,
)


def updated(size: int, config: UpdateConfig, *, state: UpdateState = UpdateState.UNSET) -> tuple[Service, Service]:
    """Return a service before and after its image was changed."""
    before = a_service(replicas=size, update=config)
    after = a_service(replicas=size, update=config, image="registry.lab:5000/web:2", spec_version=2)
    status = UpdateStatus(state, NOW - 1000.0 if state else 0.0)
    return before, replace(after, previous_spec=before.spec, update_status=status)


@shape(reconcile, "an update of all at once begins")
def _(size: int) -> Work:
    before, after = updated(size, UpdateConfig(parallelism=0))
    places = nodes_for(size)
    return reconciled(after, [a_revision(before)], places, replicas(before, size, places))


@shape(reconcile, "an update is half way")
def _(size: int) -> Work:
    before, after = updated(size, UpdateConfig(parallelism=10), state=UpdateState.UPDATING)
    places = nodes_for(size)
    old, new = replicas(before, size, places), replicas(after, size, places, since=NOW - 2)
    return reconciled(after, [a_revision(before)], places, old[size // 2 :], new[: size // 2])


@shape(reconcile, "half of the new tasks are held for a port, and the others are created")
def _(size: int) -> Work:
    config = UpdateConfig(parallelism=0, order=UpdateOrder.START_FIRST)
    ports = (PortConfig(target_port=80, published_port=80),)
    before, after = (replace(each, ports=ports) for each in updated(size, config, state=UpdateState.UPDATING))
    places = nodes_for(size)
    old = [
        replace(task, status=replace(task.status, listeners=Listeners((80,) if task.slot >= size // 2 else ())))
        for task in replicas(before, size, places)
    ]
    status, wait = TaskStatus(TaskState.STARTING, NOW - 2, listeners=Listeners()), PortWait((80,), is_held=True)
    held = [replace(task, status=status, port_wait=wait) for task in replicas(after, size, places)[: size // 2]]
    return reconciled(after, [a_revision(before)], places, old, held)


@shape(reconcile, "a canary is half way")
def _(size: int) -> Work:
    config = UpdateConfig(parallelism=0, canary=("1", "10%", "50%"))
    before, after = updated(size, config, state=UpdateState.UPDATING)
    places = nodes_for(size)
    old, new = replicas(before, size, places), replicas(after, size, places, since=NOW - 2)
    return reconciled(after, [a_revision(before)], places, old[size // 10 :], new[: size // 10])


@shape(reconcile, "start-first: no node has capacity for the new tasks")
def _(size: int) -> Work:
    return without_capacity(size, nodes_for(size))


@shape(reconcile, "start-first: the only node has no capacity for the new tasks")
def _(size: int) -> Work:
    return without_capacity(size, nodes(1))


def without_capacity(size: int, places: list[Node]) -> Work:
    config = UpdateConfig(parallelism=0, order=UpdateOrder.START_FIRST)
    before, after = updated(size // 2, config, state=UpdateState.UPDATING)
    new = [
        replace(t, id=f"{t.id}-new", attempt=1, status=TaskStatus(TaskState.PENDING, NOW, err="no suitable node"))
        for t in replicas(after, size // 2)
    ]
    return reconciled(after, [a_revision(before)], places, replicas(before, size // 2, places), new)


@shape(reconcile, "start-first: the new tasks run")
def _(size: int) -> Work:
    config = UpdateConfig(parallelism=0, order=UpdateOrder.START_FIRST)
    before, after = updated(size // 2, config, state=UpdateState.UPDATING)
    places = nodes_for(size)
    new = [replace(t, id=f"{t.id}-new", attempt=1) for t in replicas(after, size // 2, places, since=NOW - 1)]
    return reconciled(after, [a_revision(before)], places, replicas(before, size // 2, places), new)


@shape(reconcile, "an update fails and is rolled back")
def _(size: int) -> Work:
    config = UpdateConfig(parallelism=0, failure_action=FailureAction.ROLLBACK)
    before, after = updated(size, config, state=UpdateState.UPDATING)
    places = nodes_for(size)
    broken = replicas(after, size, places, state=TaskState.FAILED, since=NOW - 1, created_at=NOW - 2)
    return reconciled(after, [a_revision(before)], places, broken)
