"""The scheduler loop on a changing store: pending tasks are placed, and the node table stays correct."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples
from lib.managers.stored import until
from lib.managers.strict_failures import StrictFailureLog
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import GIB, a_cluster, a_node, a_port, a_revision, a_service, a_task
from lib.worlds.cluster_volume_world import cluster as cluster_mount
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.core.leader import runner
from pyswarm.manager.core.leader import scheduler_loop as module
from pyswarm.manager.core.leader.runner import Loop, run_loops
from pyswarm.manager.core.leader.scheduler_loop import SchedulerLoop
from pyswarm.manager.core.scheduler import least_loaded
from pyswarm.manager.core.scheduler.least_loaded import OWN_POOL_NODES_MIN
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.batch import CHANGES_PER_PART
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Service, Task, TaskStatus
from pyswarm.proto.model.resources import GenericResource
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.model.states import Availability, NodeState, TaskState
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume

WEB = a_service("web", version=0)
BIG = a_service("big", version=0, reserve_memory_bytes=5 * GIB)


class SchedulerHarness:
    """A store with a scheduler at work on it."""

    def __init__(self) -> None:
        self.store = Store()
        self.consensus = SingleNodeConsensus(self.store)
        self.writer = Writer(self.consensus, self.store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
        self.placing = SchedulerLoop(store=self.store, writer=self.writer, clock=SYSTEM_CLOCK)

    async def write(self, *changes: Change) -> None:
        await self.writer.write(changes)

    async def wait(self, *tasks: Task) -> None:
        await self.write(*map(Create, tasks))

    async def until(self, holds: Callable[[Snapshot], bool]) -> Snapshot:
        return await until(self.store, holds)

    async def until_placed(self, *ids: str) -> list[str]:
        snapshot = await self.until(lambda snapshot: all(_task(snapshot, id).state is TaskState.ASSIGNED for id in ids))
        return [_task(snapshot, id).node_id for id in ids]


def _task(snapshot: Snapshot, id: str) -> Task:
    found = snapshot.task(id)
    assert found is not None
    return found


def waiting(id: str, service: Service = WEB, **more: object) -> Task:
    return a_task(id, service=service, state=TaskState.PENDING, version=0, **more)  # type: ignore[arg-type]


@pytest.fixture
async def unled() -> SchedulerHarness:
    """A store on which no scheduler runs yet."""
    placed = SchedulerHarness()
    objects = [a_cluster(version=0), WEB, a_revision(WEB, version=0), BIG, a_revision(BIG, version=0)]
    await placed.write(*map(Create, objects))
    return placed


@pytest.fixture
async def placed(unled: SchedulerHarness) -> AsyncIterator[SchedulerHarness]:
    async with led(unled):
        yield unled


@asynccontextmanager
async def led(placed: SchedulerHarness) -> AsyncIterator[None]:
    running = asyncio.create_task(run_loops([Loop("scheduler", placed.placing.run)], StrictFailureLog()))
    yield
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_tasks_are_placed_as_they_come(placed: SchedulerHarness):
    await placed.write(Create(a_node("n1", version=0)), Create(a_node("n2", version=0)))
    await placed.wait(waiting("t1", slot=1), waiting("t2", slot=2))
    assert sorted(await placed.until_placed("t1", "t2")) == ["n1", "n2"]
    await placed.wait(waiting("t3", slot=3))
    await placed.until_placed("t3")


async def test_more_tasks_than_one_round_takes_are_all_placed(
    placed: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(module, "TASKS_PER_ROUND", 6)
    monkeypatch.setattr(module, "TASKS_PER_DECISION", 3)
    await placed.write(*(Create(a_node(f"n{n}", version=0)) for n in range(4)))
    tasks = [waiting(f"t{slot:02}", slot=slot) for slot in range(20)]
    await placed.wait(*tasks)
    nodes = await placed.until_placed(*(task.id for task in tasks))
    assert [nodes.count(f"n{n}") for n in range(4)] == [5, 5, 5, 5]


async def create_first_part(placed: SchedulerHarness) -> list[Task]:
    """Create a service of two parts, and the tasks of its first. Return the tasks of both."""
    service = a_service("large", version=0, replicas=2 * CHANGES_PER_PART)
    await placed.write(Create(a_node("n1", version=0)), Create(service), Create(a_revision(service, version=0)))
    tasks = [waiting(f"t{slot:03}", service, slot=slot + 1) for slot in range(2 * CHANGES_PER_PART)]
    await placed.wait(*tasks[:CHANGES_PER_PART])
    for _ in range(50):  # more turns of the event loop than a round takes
        await asyncio.sleep(0)
    return tasks


async def test_a_large_service_is_placed_when_all_its_parts_are_created(
    placed: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(module, "FILL_SECONDS_MAX", 3600.0)
    tasks = await create_first_part(placed)
    assert _task(placed.store.view, tasks[0].id).state is TaskState.PENDING
    await placed.wait(*tasks[CHANGES_PER_PART:])
    await placed.until_placed(*(task.id for task in tasks))


async def test_a_small_service_does_not_wait_for_the_parts_of_a_large_one(
    placed: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(module, "FILL_SECONDS_MAX", 3600.0)
    await create_first_part(placed)
    await placed.wait(waiting("small", slot=1))
    assert await placed.until_placed("small") == ["n1"]


async def test_the_first_part_is_placed_if_the_others_never_come(
    placed: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(module, "FILL_SECONDS_MAX", 0.01)
    tasks = await create_first_part(placed)
    assert await placed.until_placed(tasks[0].id) == ["n1"]


async def test_assignments_to_one_node_are_written_together(placed: SchedulerHarness, monkeypatch: pytest.MonkeyPatch):
    """So that an entry concerns few nodes, and each of them gets one message rather than many."""
    monkeypatch.setattr(module, "TASKS_PER_DECISION", 3)
    await placed.write(*(Create(a_node(f"n{n}", version=0)) for n in range(4)))
    tasks = [waiting(f"t{slot:02}", slot=slot) for slot in range(12)]
    _, commits = placed.store.view_and_watch({"task"})
    await placed.wait(*tasks)
    await placed.until_placed(*(task.id for task in tasks))
    with commits:
        events = [event for commit in await commits.next_batch() for event in commit.events]
    nodes = [event.object.node_id for event in events if event.object.state is TaskState.ASSIGNED]
    assert nodes == [f"n{n}" for n in range(4) for _ in range(3)]


async def test_a_task_without_a_node_gets_the_reason_and_is_placed_when_one_comes(placed: SchedulerHarness):
    await placed.wait(waiting("t1"))
    await placed.until(lambda snapshot: "the cluster has no nodes" in _task(snapshot, "t1").status.err)
    await placed.write(Create(a_node("n1", version=0)))
    assert await placed.until_placed("t1") == ["n1"]


async def test_a_task_that_lacked_capacity_is_placed_when_another_one_ends(placed: SchedulerHarness):
    await placed.write(Create(a_node("n1", memory_bytes=8 * GIB, version=0)))
    await placed.wait(waiting("t1", BIG))
    await placed.until_placed("t1")
    await placed.wait(waiting("t2", BIG, slot=2))
    snapshot = await placed.until(lambda snapshot: "insufficient resources" in _task(snapshot, "t2").status.err)
    ended = replace(_task(snapshot, "t1"), status=TaskStatus(TaskState.FAILED, 1.0), desired_state=TaskState.SHUTDOWN)
    await placed.write(Update(ended))
    assert await placed.until_placed("t2") == ["n1"]


async def test_a_task_that_waits_for_an_affinity_is_placed_when_the_other_service_comes(placed: SchedulerHarness):
    near, friend = (
        a_service("near", version=0, affinities=("service==web",)),
        a_service("friend", version=0, affinities=("service.labels.tier==db",)),
    )
    await placed.write(*map(Create, (near, a_revision(near, version=0), friend, a_revision(friend, version=0))))
    await placed.write(Create(a_node("n1", version=0)), Create(a_node("n2", version=0)))
    await placed.wait(waiting("t1", near), waiting("t2", friend))
    await placed.until(lambda snapshot: all("affinity" in _task(snapshot, id).status.err for id in ("t1", "t2")))
    await placed.wait(waiting("t3"))
    assert len(set(await placed.until_placed("t1", "t3"))) == 1
    web = placed.store.view.service("web")
    assert web is not None
    await placed.write(Update(replace(web, spec=replace(web.spec, labels={"tier": "db"}))))
    assert len(set(await placed.until_placed("t2", "t3"))) == 1


async def test_the_longest_waiting_task_gets_the_freed_capacity(
    placed: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(module, "TASKS_PER_DECISION", 1)
    for id in ("t2", "t1"):
        await placed.wait(waiting(id, BIG))
        await placed.until(lambda snapshot, id=id: bool(_task(snapshot, id).status.err))  # type: ignore[misc]
    await placed.write(Create(a_node("n1", version=0)))
    await placed.until_placed("t2")
    assert _task(placed.store.view, "t1").state is TaskState.PENDING


async def test_the_longest_waiting_task_comes_first_after_a_leader_change(
    unled: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(module, "TASKS_PER_DECISION", 1)
    await unled.wait(waiting("t2", BIG))
    await unled.wait(waiting("t1", BIG))
    await unled.write(Create(a_node("n1", version=0)))
    async with led(unled):
        await unled.until_placed("t2")
    assert _task(unled.store.view, "t1").state is TaskState.PENDING


async def test_a_reactivated_node_takes_pending_tasks(placed: SchedulerHarness):
    await placed.write(Create(a_node("n1", availability=Availability.PAUSE, version=0)))
    await placed.wait(waiting("t1"))
    snapshot = await placed.until(lambda snapshot: "not available" in _task(snapshot, "t1").status.err)
    node = snapshot.node("n1")
    assert node is not None
    await placed.write(Update(replace(node, spec=replace(node.spec, availability=Availability.ACTIVE))))
    assert await placed.until_placed("t1") == ["n1"]


async def test_a_decision_that_could_not_be_written_is_made_again_and_counted_once(
    placed: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(runner, "RETRY_SECONDS", 0.01)
    await placed.write(Create(a_node("n1", memory_bytes=8 * GIB, version=0)))
    placed.consensus.lose_leadership()
    placed.consensus.lead_again()
    real, failures = placed.writer.write, iter([True])

    async def write(changes: tuple[Change, ...], **options: object) -> int:
        if next(failures, False):
            raise module.Unavailable("no quorum")
        return await real(changes, **options)  # type: ignore[arg-type]

    await placed.wait(waiting("t0"))
    await placed.until_placed("t0")
    monkeypatch.setattr(placed.writer, "write", write)
    failures = iter([True])
    await real((Create(waiting("t1", BIG)),))
    assert await placed.until_placed("t1") == ["n1"]


# -- the table follows the store exactly

PORT = a_service("port", version=0, ports=(a_port(8080),))
GENERIC = a_service("pieces", version=0, reserve_generic={"gpu": 1, "licence": 1}, affinities=("service!=port",))
SERVICES = [WEB, BIG, PORT, GENERIC]
MOVES = [TaskState.ASSIGNED, TaskState.RUNNING, TaskState.FAILED, TaskState.COMPLETE, TaskState.PENDING]

steps = st.one_of(
    st.tuples(st.just("task"), st.integers(0, 7), st.sampled_from(MOVES), st.integers(0, 3)),
    st.tuples(st.just("stop"), st.integers(0, 7), st.just(None), st.just(0)),
    st.tuples(st.just("delete"), st.integers(0, 7), st.just(None), st.just(0)),
    st.tuples(st.just("node"), st.integers(0, 3), st.sampled_from([NodeState.READY, NodeState.DOWN]), st.just(0)),
    st.tuples(st.just("remove"), st.integers(0, 3), st.just(None), st.just(0)),
    st.tuples(st.just("schedule"), st.integers(0, 1), st.just(None), st.just(0)),
)


@pytest.mark.long
@settings(max_examples=examples(200), deadline=None)
@given(st.lists(steps, max_size=40), st.sampled_from([1, OWN_POOL_NODES_MIN]))
def test_a_table_that_follows_events_equals_a_rebuilt_one(script: list[tuple[str, int, object, int]], wide: int):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(least_loaded, "OWN_POOL_NODES_MIN", wide)
        _follow(script)


def _follow(script: list[tuple[str, int, object, int]]) -> None:
    snapshot = Snapshot.of(a_cluster(), *SERVICES, *map(a_revision, SERVICES), version=1)
    table = NodeTable(snapshot)

    def apply(*changes: Change) -> None:
        nonlocal snapshot
        snapshot, events = snapshot.step(changes, version=snapshot.version + 1)
        for event in events:
            if isinstance(event.object, Task):
                old = event.old if isinstance(event.old, Task) else None
                table.task_changed(old, None if event.action == "delete" else event.object, snapshot)
            elif event.action == "delete":
                table.node_removed(event.object.id)
            else:
                table.node_changed(event.object, snapshot)  # type: ignore[arg-type]

    for what, number, state, where in script:
        task, node = snapshot.task(f"t{number}"), snapshot.node(f"n{number}")
        if what == "task":
            service = SERVICES[number % 4]
            node_id = f"n{where}" if state is not TaskState.PENDING else ""
            fresh = a_task(f"t{number}", service=service, slot=number, node=node_id, state=state, since=where)  # type: ignore[arg-type]
            if service is GENERIC and node_id:
                # A task's generic resources are decided once, with its node.
                stays = task is not None and task.node_id == node_id
                units = task.assigned_generic if stays else (GenericResource("gpu", name=f"g{where}"),)  # type: ignore[union-attr]
                fresh = replace(fresh, assigned_generic=units)
            apply(Create(fresh) if task is None else Update(replace(fresh, version=task.version)))
        elif what == "stop" and task is not None:
            apply(Update(replace(task, desired_state=TaskState.SHUTDOWN)))
        elif what == "delete" and task is not None:
            apply(Delete("task", task.id, task.version))
        elif what == "node":
            fresh_node = a_node(f"n{number}", state=state, generic=("gpu=g1", "gpu=g2", "licence=4"))  # type: ignore[arg-type]
            apply(Create(fresh_node) if node is None else Update(replace(fresh_node, version=node.version)))
        elif what == "remove" and node is not None:
            apply(Delete("node", node.id, node.version))
        elif what == "schedule":
            plan = schedule(snapshot, snapshot.tasks(), now=1.0, table=table)
            assert plan == schedule(snapshot, snapshot.tasks(), now=1.0)
            if number:
                apply(*plan.changes)
            else:
                table.roll_back(c.object for c in plan.changes if isinstance(c, Update) and isinstance(c.object, Task))
        assert _table_state(table) == _table_state(NodeTable(snapshot))


def _table_state(table: NodeTable) -> object:
    return (
        {
            id: (
                info.node,
                info.free,
                info.active_total,
                info.stopping_of_service,
                dict(info.tasks_of_service),
                +info.host_ports,
                info.generic,
                +info.anti_affinities,
            )
            for id, info in table.infos.items()
        },
        table.anti_affinities,
        table.rooms.slots,
        {service: nodes for service, nodes in table.nodes_of_service.items() if nodes},
    )


async def test_a_waiting_task_whose_reason_changes_is_written_once(placed: SchedulerHarness) -> None:
    service = a_service("db", version=0, container=ContainerSpec("db:1", mounts=(cluster_mount(),)))
    assert placed.store.view.cluster is not None
    await placed.write(Update(replace(placed.store.view.cluster, format=FORMAT)))
    await placed.write(Create(service), Create(a_revision(service, version=0)))
    await placed.wait(waiting("db1", service))
    await placed.until(lambda snapshot: "does not exist" in _task(snapshot, "db1").status.err)
    await placed.write(Create(ManagedVolume("v1", name="pg", cluster=ClusterVolume(is_removing=True))))
    await placed.until(lambda snapshot: "being removed" in _task(snapshot, "db1").status.err)


async def test_a_task_that_is_stored_while_the_table_is_built_counts_in_the_first_round(unled: SchedulerHarness):
    """Restored managers store the tasks that nodes report, which no scheduler has placed."""
    await unled.write(Create(a_node("n1", version=0)))
    await unled.wait(waiting("t2", BIG, slot=2))
    reported = a_task("t1", service=BIG, slot=1, node="n1", state=TaskState.RUNNING, version=0)

    async def offload(decide, *, tasks):
        decision = decide()
        if unled.store.view.task("t1") is None:
            await unled.wait(reported)
        return decision

    unled.placing = SchedulerLoop(store=unled.store, writer=unled.writer, clock=SYSTEM_CLOCK, offload=offload)
    async with led(unled):
        snapshot = await unled.until(lambda view: bool(_task(view, "t2").status.err or _task(view, "t2").node_id))
    assert _task(snapshot, "t2").state is TaskState.PENDING
