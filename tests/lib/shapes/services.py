"""Shapes for `reconcile` on long-running services."""

from functools import partial

from lib.shapes.parts import NOW, Work, nodes, nodes_for, reconciled, replicas, shape, snapshot_of
from lib.specs.builders import a_network, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.core.allocator.hosts import address_to_int, int_to_address
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.orchestrator.steady_state import is_steady, stays_steady
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.proto.model.networks import Identity, NetworkReference
from pyswarm.proto.model.objects import Hold, Move, Network, Service, TaskStatus
from pyswarm.proto.model.spec import Dependency, MoveConfig
from pyswarm.proto.model.states import (
    Availability,
    NodeState,
    Persistence,
    StableSlots,
    StartCondition,
    TaskState,
)


@shape(reconcile, "a new service")
def _(size: int) -> Work:
    return reconciled(a_service(replicas=size), nodes_for(size))


@shape(reconcile, "waits for a service of many tasks")
def _(size: int) -> Work:
    places = nodes_for(size)
    other = a_service("db", replicas=size)
    return reconciled(
        _held(a_service(replicas=3), other), [other], places, replicas(other, size, places, state=TaskState.STARTING)
    )


@shape(reconcile, "many tasks may start, for all services are there that they depend on")
def _(size: int) -> Work:
    places = nodes_for(size)
    others = [a_service(f"db{number}") for number in range(size // 10)]
    service = _held(a_service(replicas=size), *others)
    there = [task for other in others for task in replicas(other, 1, places)]
    return reconciled(service, others, places, there, replicas(service, size, state=TaskState.NEW))


def _held(service: Service, *others: Service) -> Service:
    dependencies = tuple(Dependency(other.spec.name, StartCondition.HEALTHY) for other in others)
    return replace(service, hold=Hold(), spec=replace(service.spec, depends_on=dependencies))


@shape(reconcile, "nothing to do")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    return reconciled(service, places, replicas(service, size, places))


@shape(reconcile, "scaled up")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    return reconciled(service, places, replicas(service, size // 2, places))


@shape(reconcile, "scaled down, spread over many nodes")
def _(size: int) -> Work:
    service, places = a_service(replicas=3), nodes_for(size)
    return reconciled(service, places, replicas(service, size, places))


@shape(reconcile, "scaled down, all on one node")
def _(size: int) -> Work:
    service, places = a_service(replicas=3), nodes(1)
    return reconciled(service, places, replicas(service, size, places))


@shape(reconcile, "scaled down while all wait for a node")
def _(size: int) -> Work:
    service = a_service(replicas=3)
    return reconciled(service, replicas(service, size))


@shape(reconcile, "stable slots, scaled down")
def _(size: int) -> Work:
    service, places = _stable(a_service(replicas=3), StableSlots.PARALLEL), nodes_for(size)
    return reconciled(service, places, replicas(service, size, places))


@shape(reconcile, "ordered slots whose numbers have gaps")
def _(size: int) -> Work:
    service, places = _stable(a_service(replicas=size), StableSlots.ORDERED), nodes_for(size)
    return reconciled(service, places, [replace(t, slot=2 * t.slot) for t in replicas(service, size, places)])


def _stable(service: Service, mode: StableSlots) -> Service:
    return replace(service, spec=replace(service.spec, stable_slots=mode))


@shape(reconcile, "new persistent replicas, of which the network holds only some")
def _(size: int) -> Work:
    network = a_network(subnet=f"10.0.0.0/{33 - size.bit_length()}")
    return reconciled(_persistent(size, network), nodes_for(size), [network])


@shape(schedule, "persistent replicas wait for their predecessors' addresses")
def _(size: int) -> Work:
    network, places = a_network(subnet="10.0.0.0/8"), nodes_for(size)
    service, stopping, waiting = _persistent(size, network), [], []
    for task in replicas(service, size, places):
        address = int_to_address(address_to_int("10.0.0.1") + task.slot)
        task = replace(task, identity=Identity(task.slot, "web", {network.id: address}))
        stopping.append(replace(task, addresses=(address,), desired_state=TaskState.SHUTDOWN))
        waiting.append(replace(task, id=f"next-{task.id}", node_id="", status=TaskStatus(TaskState.PENDING)))
    snapshot = snapshot_of([service, a_revision(service), network], places, stopping, waiting)
    return partial(schedule, snapshot, waiting, now=NOW)


def _persistent(size: int, network: Network) -> Service:
    service = a_service(replicas=size)
    template = replace(service.spec.task_template, networks=(NetworkReference(network.id, network.id),))
    return replace(service, spec=replace(service.spec, task_template=template, persistence=Persistence.PERSISTENT))


@shape(reconcile, "all have failed")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    return reconciled(service, places, replicas(service, size, places, state=TaskState.FAILED, since=NOW - 1))


@shape(reconcile, "all nodes are lost")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size, state=NodeState.DOWN)
    return reconciled(service, places, replicas(service, size, places))


@shape(reconcile, "a crash loop with a long history")
def _(size: int) -> Work:
    service, places = a_service(replicas=1), nodes(1)
    dead = [
        replace(
            a_task(f"t{n:06}", service=service, node=places[0], state=TaskState.FAILED, since=NOW - size + n),
            attempt=n,
            desired_state=TaskState.SHUTDOWN if n < size - 1 else TaskState.RUNNING,
        )
        for n in range(size)
    ]
    return reconciled(service, places, dead)


@shape(reconcile, "each slot with a history")
def _(size: int) -> Work:
    service, places = a_service(replicas=size // 10), nodes_for(size)
    dead = [
        replace(t, id=f"{t.id}-{n}", attempt=n, desired_state=TaskState.SHUTDOWN)
        for n in range(9)
        for t in replicas(service, size // 10, places, state=TaskState.FAILED)
    ]
    return reconciled(service, places, dead, [replace(t, attempt=9) for t in replicas(service, size // 10, places)])


@shape(reconcile, "its nodes are drained")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size, availability=Availability.DRAIN)
    places = [replace(node, availability_since=NOW) for node in places]
    return reconciled(service, places, replicas(service, size, places))


@shape(reconcile, "all are marked to be moved, half are")
def _(size: int) -> Work:
    service, places = a_service(replicas=size // 2), nodes_for(size)
    old = [replace(t, move=Move("to test", NOW)) for t in replicas(service, size // 2, places)]
    new = [replace(t, id=f"{t.id}-new", attempt=1) for t in replicas(service, size // 2, places[1:] or places)]
    return reconciled(service, places, old, new)


@shape(reconcile, "uneven, and rebalances by itself")
def _(size: int) -> Work:
    service, places = a_service(replicas=size, move=MoveConfig(rebalances=True)), nodes(size // 10 + 2)
    return reconciled(service, places, replicas(service, size, places[: len(places) // 2]))


@shape(reconcile, "a global service on new nodes")
def _(size: int) -> Work:
    return reconciled(a_service(is_global=True), nodes(size))


@shape(reconcile, "a global service where it runs")
def _(size: int) -> Work:
    service, places = a_service(is_global=True), nodes(size)
    return reconciled(service, places, [replace(t, slot=0) for t in replicas(service, size, places)])


@shape(reconcile, "a global service with constraints that no node meets any more")
def _(size: int) -> Work:
    service, places = a_service(is_global=True, constraints=("node.labels.rack==none",)), nodes(size)
    return reconciled(service, places, [replace(t, slot=0) for t in replicas(service, size, places)])


@shape(reconcile, "hundreds of constraints")
def _(size: int) -> Work:
    constraints = tuple(f"node.labels.number!=x{n}" for n in range(size // 10))
    service, places = a_service(replicas=30, constraints=constraints), nodes(30)
    return reconciled(service, places, replicas(service, 30, places))


@shape(is_steady, "all run")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    return partial(is_steady, snapshot_of([service], places, replicas(service, size, places)), service)


@shape(stays_steady, "all are placed")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    pending, placed = replicas(service, size), replicas(service, size, places, state=TaskState.ASSIGNED)
    snapshot = snapshot_of([service], places, placed)
    return lambda: [stays_steady(snapshot, old, new) for old, new in zip(pending, placed, strict=True)]
