"""Shapes for the scheduler: pending tasks with every kind of placement requirement."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from lib.shapes.parts import NOW, TASKS_OF_A_NODE, Work, nodes, nodes_for, replicas, shape, snapshot_of
from lib.specs.builders import GIB, a_port, a_revision, a_service
from msgspec.structs import replace

from pyswarm.manager.core.leader.pending_tasks import PendingTasks
from pyswarm.manager.core.orchestrator.moves.overcommit import evict_overcommitted
from pyswarm.manager.core.orchestrator.moves.rebalance import rebalance
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.spec import ContainerSpec, Mount
from pyswarm.proto.model.states import MountType, PlacementStrategy, TaskState


def placed(services: Iterable[Service], tasks: Iterable[Task], places: Iterable[Node]) -> Work:
    """Return the placing of those of `tasks` that wait."""
    services = list(services)
    snapshot = snapshot_of(services, map(a_revision, services), tasks, places)
    waiting = [task for task in snapshot.tasks() if task.state is TaskState.PENDING]
    return partial(schedule, snapshot, waiting, now=NOW)


def one_service(size: int, places: list[Node], **of_service: Any) -> Work:
    service = a_service(replicas=size, **of_service)
    return placed([service], replicas(service, size), places)


def many_services(size: int, places: list[Node], requirements: Callable[[int], dict[str, Any]]) -> Work:
    services = [a_service(f"s{n:06}", **requirements(n)) for n in range(size)]
    return placed(services, [task for service in services for task in replicas(service, 1)], places)


@shape(schedule, "one service on many nodes")
def _(size: int) -> Work:
    return one_service(size, nodes_for(size))


@shape(schedule, "one service, each task on a node of its own")
def _(size: int) -> Work:
    return one_service(size, nodes(size), max_replicas=1)


@shape(schedule, "one service, full nodes")
def _(size: int) -> Work:
    return one_service(size, nodes_for(size), reserve_cpus=64)


@shape(schedule, "one service, nodes are filled up")
def _(size: int) -> Work:
    return one_service(size, nodes_for(size), reserve_cpus=0.25)


@shape(schedule, "one service that publishes a host port")
def _(size: int) -> Work:
    return one_service(size, nodes(size // 2 + 1), ports=(a_port(),))


@shape(schedule, "one service, packed")
def _(size: int) -> Work:
    return one_service(size, nodes_for(size), reserve_cpus=0.1, strategy=PlacementStrategy.BINPACK)


@shape(schedule, "one service, packed, and nothing fits")
def _(size: int) -> Work:
    return one_service(size, nodes_for(size), reserve_cpus=64, strategy=PlacementStrategy.BINPACK)


@shape(schedule, "one service, spread over racks")
def _(size: int) -> Work:
    return one_service(size, nodes_for(size), preferences=("node.labels.rack",))


@shape(schedule, "one service, spread over as many values as nodes")
def _(size: int) -> Work:
    return one_service(size, nodes(size), preferences=("node.labels.number",))


@shape(schedule, "one service whose tasks keep away from each other")
def _(size: int) -> Work:
    return one_service(size, nodes(size), affinities=("service!=web",))


@shape(schedule, "one service near another, by a label of the nodes")
def _(size: int) -> Work:
    places = nodes_for(size)
    cache, web = a_service("cache"), a_service(replicas=size, affinities=("service==cache@node.labels.rack",))
    return placed([cache, web], [*replicas(cache, 30, places), *replicas(web, size)], places)


@shape(schedule, "one service that reserves named generic resources")
def _(size: int) -> Work:
    places = nodes_for(size, generic=tuple(f"gpu=GPU-{n}" for n in range(30)))
    return one_service(size, places, reserve_generic={"gpu": 1})


@shape(schedule, "one node with as many named generic resources as tasks")
def _(size: int) -> Work:
    return one_service(size, nodes(1, generic=tuple(f"gpu=GPU-{n}" for n in range(size))), reserve_generic={"gpu": 1})


@shape(schedule, "one service with data where it ran")
def _(size: int) -> Work:
    places = nodes_for(size)
    service = a_service(replicas=size, container=ContainerSpec(mounts=(Mount(MountType.VOLUME, "data", "/data"),)))
    dead = replicas(service, size, places, state=TaskState.FAILED, desired=TaskState.SHUTDOWN)
    dead = [replace(t, id=f"{t.id}-old", status=replace(t.status, running_at=1.0)) for t in dead]
    return placed([service], [*dead, *replicas(service, size)], places)


@shape(schedule, "one global service")
def _(size: int) -> Work:
    service, places = a_service(is_global=True), nodes(size)
    tasks = replicas(service, size, places, state=TaskState.PENDING)
    return placed([service], [replace(task, slot=0) for task in tasks], places)


@shape(schedule, "hundreds of constraints")
def _(size: int) -> Work:
    return one_service(30, nodes(30), constraints=tuple(f"node.labels.number!=x{n}" for n in range(size // 10)))


@shape(schedule, "hundreds of host ports")
def _(size: int) -> Work:
    return one_service(30, nodes(30), ports=tuple(a_port(n, n) for n in range(1, size + 1)))


@shape(schedule, "many services without placement rules")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda _: {})


@shape(schedule, "many services, each bound to a label of its own")
def _(size: int) -> Work:
    return many_services(
        size, nodes_for(size), lambda n: {"constraints": (f"node.labels.number=={n // TASKS_OF_A_NODE}",)}
    )


@shape(schedule, "many services, each kept from a label of its own")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda n: {"constraints": (f"node.labels.number!={n}",)})


@shape(schedule, "many services, each bound to a label that no node has")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda n: {"constraints": (f"node.labels.number==x{n}",)})


@shape(schedule, "many services, each with a reservation of its own")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda n: {"reserve_memory_bytes": 1024 + n})


@shape(schedule, "many services, each with a reservation of its own that fits nowhere")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda n: {"reserve_memory_bytes": 64 * GIB + n * 7919 % size})


@shape(schedule, "many services, each with a host port of its own")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda n: {"ports": (a_port(n + 1),)})


@shape(schedule, "many services with the same host port")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda _: {"ports": (a_port(),)})


@shape(schedule, "many services, packed")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda _: {"strategy": PlacementStrategy.BINPACK, "reserve_cpus": 0.1})


@shape(schedule, "many services, spread over racks")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda _: {"preferences": ("node.labels.rack",)})


@shape(schedule, "many services that keep away from themselves")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda n: {"affinities": (f"service!=s{n:06}",)})


@shape(schedule, "many services whose tasks keep together")
def _(size: int) -> Work:
    services = [a_service(f"s{n:06}", replicas=3, affinities=(f"service==s{n:06}",)) for n in range(size // 3)]
    return placed(services, [task for service in services for task in replicas(service, 3)], nodes_for(size))


@shape(schedule, "many services near those of a label")
def _(size: int) -> Work:
    def requirements(n: int) -> dict[str, Any]:
        return {"labels": {"tier": f"t{n // 2}"}, "affinities": (f"service.labels.tier==t{n // 2}",)}

    return many_services(size, nodes_for(size), requirements)


@shape(schedule, "many services with priorities of their own")
def _(size: int) -> Work:
    return many_services(size, nodes_for(size), lambda n: {"priority": n % 1000})


@shape(schedule, "many services that fail where they were")
def _(size: int) -> Work:
    places = nodes_for(size)
    services = [a_service(f"s{n:06}") for n in range(size // 6)]
    dead = [
        replace(task, id=f"{task.id}-{n}")
        for number, service in enumerate(services)
        for n in range(5)
        for task in replicas(service, 1, places[number % len(places) :], state=TaskState.FAILED, since=NOW - 1)
    ]
    return placed(services, [*dead, *[task for service in services for task in replicas(service, 1)]], places)


@shape(rebalance, "one service on half of its nodes")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes(size // 10 + 2)
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places[: len(places) // 2]))
    return partial(rebalance, snapshot, [service], now=NOW)


@shape(rebalance, "one service over racks")
def _(size: int) -> Work:
    service, places = a_service(replicas=size, preferences=("node.labels.rack",)), nodes(size // 10 + 2)
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places[: len(places) // 2]))
    return partial(rebalance, snapshot, [service], now=NOW)


@shape(rebalance, "many services on few nodes")
def _(size: int) -> Work:
    services, places = [a_service(f"s{n:06}", replicas=2) for n in range(size // 2)], nodes(size // 10 + 2)
    tasks = [task for service in services for task in replicas(service, 2, places[:2])]
    return partial(rebalance, snapshot_of(services, map(a_revision, services), places, tasks), services, now=NOW)


@shape(evict_overcommitted, "a node that has less than is reserved on it")
def _(size: int) -> Work:
    service, places = a_service(replicas=size, reserve_cpus=1), nodes(1, cpus=size // 2)
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places))
    return partial(evict_overcommitted, snapshot, places[0], now=NOW)


@shape(evict_overcommitted, "a node that has lost named generic resources")
def _(size: int) -> Work:
    service = a_service(replicas=size, reserve_generic={"gpu": 1})
    has = tuple(f"gpu=GPU-{n}" for n in range(size))
    (before,) = nodes(1, generic=has)
    (after,) = nodes(1, generic=has[: size // 2])
    generic_resources = before.description.resources.generic
    tasks = [replace(t, assigned_generic=(generic_resources[t.slot - 1],)) for t in replicas(service, size, [before])]
    return partial(evict_overcommitted, snapshot_of([service, a_revision(service)], [after], tasks), after, now=NOW)


# -- tasks that wait while others end


def freed_one_by_one(size: int, services: list[Service]) -> Work:
    """Return the leader's scheduling work while another service's tasks end and no pending task fits."""
    places = nodes_for(size)
    busy = a_service("busy", replicas=size)
    snapshot = snapshot_of(
        [busy, a_revision(busy)],
        services,
        map(a_revision, services),
        places,
        replicas(busy, size, places),
        (task for service in services for task in replicas(service, size // len(services))),
    )
    work = PendingTasks(snapshot)
    commits = []
    for task in snapshot.tasks_of_service(busy.id):
        ended = Update(replace(task, status=replace(task.status, state=TaskState.COMPLETE)))
        snapshot, events = snapshot.step([ended], version=snapshot.version + 1)
        commits.append(Commit(snapshot.version, events, snapshot))

    def decide(snapshot: Snapshot) -> None:
        while not work.is_done:
            tasks = work.take(2_000, snapshot)
            work.decided(tasks, schedule(snapshot, tasks, now=NOW, table=work.table).changes, snapshot)

    def follow() -> None:
        decide(commits[0].snapshot)
        for commit in commits:
            work.apply_commit(commit)
            decide(commit.snapshot)

    return follow


@shape(PendingTasks, "many tasks of one service")
def _(size: int) -> Work:
    return freed_one_by_one(size, [a_service(replicas=size, reserve_cpus=64)])


@shape(PendingTasks, "many services of one task")
def _(size: int) -> Work:
    return freed_one_by_one(size, [a_service(f"s{n:06}", reserve_cpus=64) for n in range(size)])
