"""No task that would fit stays pending, whatever freed the capacity, though not all are retried each time."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lib.specs.builders import GIB, a_location, a_node, a_port, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.core.leader.pending_tasks import PendingTasks
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.core.tasks.task_data import name_in_slot
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ContainerSpec, Mount
from pyswarm.proto.model.states import Availability, MountType, TaskState, VolumePolicy

SERVICES = [
    a_service("plain", version=0),
    a_service("other", version=0),
    a_service("big", version=0, reserve_memory_bytes=2 * GIB),
    a_service("bigger", version=0, reserve_memory_bytes=3 * GIB),
    a_service("port", version=0, ports=(a_port(),)),
    a_service("one", version=0, max_replicas=1),
    a_service("near", version=0, affinities=("service==big",)),
    a_service("friend", version=0, affinities=("service.labels.tier==db",)),
    a_service("loner", version=0, affinities=("service!=plain",)),
    a_service("bound", version=0, constraints=("node.labels.disk==ssd",)),
]
STEPS = st.one_of(
    *[st.tuples(st.just("wait"), st.sampled_from(SERVICES))] * 4,
    *[st.tuples(st.just("end"), st.integers(0, 20))] * 3,
    st.tuples(st.just("join"), st.integers(0, 2)),
    st.tuples(st.just("leave"), st.integers(0, 2)),
    st.tuples(st.just("pause"), st.integers(0, 2)),
    st.tuples(st.just("label"), st.integers(0, 2)),
    st.tuples(st.just("tier"), st.sampled_from(SERVICES)),
)


class World:
    def __init__(self) -> None:
        revisions = [a_revision(service) for service in SERVICES]
        self.snapshot = Snapshot.of(*(replace(s, version=1) for s in SERVICES), *revisions, version=1)
        self.work = PendingTasks(self.snapshot)
        self.made = 0

    def write(self, *changes: Change) -> None:
        self.snapshot, events = self.snapshot.step(changes, version=self.snapshot.version + 1)
        self.work.apply_commit(Commit(self.snapshot.version, events, self.snapshot))

    def settle(self) -> None:
        for _ in range(100):
            if self.work.is_done:
                return
            tasks = self.work.take(3, self.snapshot)
            changes = schedule(self.snapshot, tasks, now=1.0, table=self.work.table).changes
            self.work.decided(tasks, changes, self.snapshot)
            if changes:
                self.write(*changes)
        raise AssertionError("it never comes to rest")

    def take(self, what: str, whom: Any) -> None:
        held = [task for task in self.snapshot.tasks() if task.state is TaskState.ASSIGNED]
        node = self.snapshot.node(f"n{whom}")
        if what == "wait":
            self.made += 1
            self.write(Create(a_task(f"t{self.made}", service=whom, state=TaskState.PENDING, version=0)))
        elif what == "end" and held:
            task = held[whom % len(held)]
            self.write(Update(replace(task, status=replace(task.status, state=TaskState.COMPLETE))))
        elif what == "join" and node is None:
            self.write(Create(a_node(f"n{whom}", memory_bytes=4 * GIB, version=0)))
        elif what == "leave" and node is not None and not self.snapshot.tasks_of_node(node.id):
            self.write(Delete("node", node.id))
        elif what == "pause" and node is not None:
            is_active = node.spec.availability is Availability.ACTIVE
            other = Availability.PAUSE if is_active else Availability.ACTIVE
            self.write(Update(replace(node, spec=replace(node.spec, availability=other))))
        elif what == "label" and node is not None:
            labels = {} if node.spec.labels else {"disk": "ssd"}
            self.write(Update(replace(node, spec=replace(node.spec, labels=labels))))
        elif what == "tier":
            service = self.snapshot.service(whom.id)
            assert service is not None
            labels = {} if service.spec.labels else {"tier": "db"}
            self.write(Update(replace(service, spec=replace(service.spec, labels=labels))))


@pytest.mark.long
@given(st.lists(STEPS, min_size=15, max_size=30))
def test_a_waiting_task_would_not_be_placed_if_it_were_retried(steps: list[tuple[str, Any]]) -> None:
    world = World()
    for what, whom in [("join", 0), ("join", 1), *steps]:
        world.take(what, whom)
        world.settle()
        for task in world.snapshot.tasks():
            if task.state is TaskState.PENDING:
                (change,) = schedule(
                    world.snapshot, [replace(task, status=replace(task.status, err="", reason=None))], now=1.0
                ).changes
                assert isinstance(change, Update)
                assert change.object.status.state is TaskState.PENDING, f"{task.id} of {task.service_id} would fit"  # type: ignore[union-attr]
                assert task.status.err.startswith("no suitable node")


def with_data(policy: VolumePolicy = VolumePolicy.UNSET) -> Service:
    container = ContainerSpec("db:1", mounts=(Mount(MountType.VOLUME, source="data", target="/data"),))
    service = a_service("db", version=0, container=container)
    return replace(service, spec=replace(service.spec, volume_policy=policy))


def waiting_for_data() -> World:
    """Return a world in which both slots of `db` wait for their own node, which is paused."""
    world, service = World(), with_data()
    (mount,) = service.spec.task_template.container_spec.mounts
    world.write(Create(service), Create(a_revision(service)))
    for slot in (1, 2):
        node = a_node(f"n{slot}", version=0)
        world.write(Create(replace(node, spec=replace(node.spec, availability=Availability.PAUSE))))
        world.write(Create(a_location(name_in_slot(mount.source, "db", slot), node.id, slot=slot)))
        world.write(Create(a_task(f"new{slot}", service=service, slot=slot, state=TaskState.PENDING, version=0)))
    world.write(Create(a_node("n3", version=0)))
    world.settle()
    assert places(world) == {"new1": "", "new2": ""}
    return world


def places(world: World) -> dict[str, str]:
    return {task.id: task.node_id for task in world.snapshot.tasks() if task.is_wanted}


def test_each_task_is_placed_when_the_node_with_its_own_data_is_back() -> None:
    world = waiting_for_data()
    for whom, expected in ((2, {"new1": "", "new2": "n2"}), (1, {"new1": "n1", "new2": "n2"})):
        world.take("pause", whom)
        world.settle()
        assert places(world) == expected


def test_tasks_that_wait_for_data_start_elsewhere_once_their_service_can_do_without() -> None:
    world = waiting_for_data()
    service = world.snapshot.service("db")
    assert service is not None
    world.write(Update(replace(service, spec=with_data(VolumePolicy.EMPTY).spec)))
    world.settle()
    assert places(world) == {"new1": "n3", "new2": "n3"}


def test_failures_are_forgotten_with_time_and_not_with_their_tasks() -> None:
    world = World()
    world.take("join", 0)
    for number in range(100):
        service = a_service(f"preview{number}", version=0)
        task = a_task(f"t{number}", service=service, node="n0", state=TaskState.REJECTED, version=0)
        world.write(Create(service), Create(revision := a_revision(service)), Create(task))
        world.write(Delete("task", task.id))
        if number:
            world.write(Delete("service", service.id), Delete("revision", revision.id))
    penalties = world.work.table.penalties
    assert len(penalties.failure_times) == len(penalties.revisions) == 100

    schedule(world.snapshot, [a_task("new", state=TaskState.PENDING)], now=1e10, table=world.work.table)
    assert penalties.failure_times == penalties.revisions == {}


@pytest.mark.parametrize("node_id", ["", "n0"])
def test_deleted_tasks_do_not_pile_up_behind_one_that_keeps_waiting(node_id: str) -> None:
    world, service = World(), SERVICES[-1]
    world.take("join", 0)
    for number in range(50):
        world.write(Create(a_task(f"t{number}", service=service, node=node_id, state=TaskState.PENDING, version=0)))
        world.settle()
        if number:
            world.write(Delete("task", f"t{number}"))
    (queue,) = (*world.work._queues.values(), *world.work._bound.values())
    assert len(queue) <= 4
    world.take("label", 0)
    world.settle()
    assert [task.state for task in world.snapshot.tasks()] == [TaskState.ASSIGNED]
