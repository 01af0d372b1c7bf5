"""The leader's loops: what they react to, and that nothing of them lives on when leadership is lost."""

import asyncio
from collections.abc import Callable
from typing import Any, TypeVar

import pytest
from lib.managers.features import FEATURES, update_service
from lib.managers.stored import until
from lib.managers.strict_failures import StrictFailureLog, strict_failures
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import GIB, a_cluster, a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.core.leader.leadership import lead
from pyswarm.manager.core.leader.loop import POSTPONE_SECONDS_MAX, TASKS_PER_YIELD, LeaderLoop
from pyswarm.manager.core.leader.offload import INLINE_TASKS_MAX, Offload, run_inline
from pyswarm.manager.store.apply import Entry, encode_entry
from pyswarm.manager.store.batch import CHANGES_PER_PART, ENTRY_BYTES_MAX
from pyswarm.manager.store.changes import Change, Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.spec import ContainerSpec, CronSchedule, ReplicatedJob, UpdateConfig
from pyswarm.proto.model.states import FailureAction, NodeState, TaskState

T = TypeVar("T")


class SharedEntry(SingleNodeConsensus):
    """Has the write of another one travel in the entry of the next proposal, as the real one does under load."""

    travels_along = b""
    is_last = False
    """The quorum is lost behind the next proposal."""

    async def propose(self, payload: bytes, *, timeout_seconds: float = 10.0) -> tuple[int, bytes]:
        index, outcome = await super().propose(payload, timeout_seconds=timeout_seconds)
        if self.travels_along:
            self._machine.apply(index, self.travels_along)
            self.travels_along = b""
        if self.is_last:
            self.is_last = False
            self.lose_quorum()
        return index, outcome


class LeaderHarness:
    """A store, and managers that lead on it on demand."""

    def __init__(self) -> None:
        self.store = Store()
        self.consensus = SharedEntry(self.store)
        self.writer = Writer(self.consensus, self.store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)

    @property
    def snapshot(self) -> Snapshot:
        return self.store.view

    def lead(self, offload: Offload = run_inline, **more: Any) -> "asyncio.Task[None]":
        return asyncio.create_task(
            lead(
                store=self.store,
                writer=self.writer,
                clock=SYSTEM_CLOCK,
                entropy=SYSTEM_ENTROPY,
                consensus=self.consensus,
                failure_log=StrictFailureLog(),
                offload=offload,
                **more,
                hooks=FEATURES,
            )
        )

    async def write(self, *changes: Change) -> None:
        await self.writer.write(changes)

    async def create(self, service: Service) -> None:
        await self.write(Create(service), Create(a_revision(service, version=0)))

    async def until(self, holds: Callable[[Snapshot], bool]) -> Snapshot:
        return await until(self.store, holds)

    def tasks(self) -> list[Task]:
        return list(self.snapshot.tasks())


@pytest.fixture
async def led() -> LeaderHarness:
    led = LeaderHarness()
    await led.write(Create(a_cluster(version=0)), Create(a_node("n1", version=0)))
    return led


async def _end(leading: "asyncio.Task[None]") -> None:
    leading.cancel()
    await asyncio.gather(leading, return_exceptions=True)


async def test_all_leader_tasks_end_when_leadership_is_lost(led: LeaderHarness):  # swarm-pitfalls.md, 28
    before = asyncio.all_tasks()
    for _ in range(3):
        await _end(led.lead())
    assert asyncio.all_tasks() == before
    assert led.store.watcher_count == 0
    # A job is run by one leader alone, however often leadership was regained.
    leading = led.lead()
    await led.create(a_service("sums", job=ReplicatedJob(2, 2), version=0))
    job = led.snapshot.service("sums")
    assert job is not None
    await led.write(Update(replace(job, job_status=replace(job.job_status, iteration=1))))
    await led.until(lambda snapshot: len([t for t in snapshot.tasks() if t.state is TaskState.ASSIGNED]) >= 2)
    await _end(leading)
    assert len(led.tasks()) == 2


async def test_the_tasks_of_a_large_service_are_created_off_the_event_loop(led: LeaderHarness):
    """It has none when that is decided: what counts is how many are to be made."""
    reckoned = []

    async def offload(decide: Callable[[], T], *, tasks: int) -> T:
        decided = decide()
        if isinstance(decided, Plan) and any(isinstance(change, Create) for change in decided.changes):
            reckoned.append(tasks)
        return decided

    leading = led.lead(offload)
    await led.create(a_service("web", replicas=INLINE_TASKS_MAX + 1, version=0))
    await led.until(lambda snapshot: snapshot.count("task") == INLINE_TASKS_MAX + 1)
    await _end(leading)
    assert reckoned == [INLINE_TASKS_MAX + 1]


@pytest.mark.long
async def test_a_small_service_does_not_wait_until_the_decision_about_a_large_one_is_written(led: LeaderHarness):
    leading = led.lead()
    many = 50 * CHANGES_PER_PART
    await led.create(a_service("large", replicas=many, version=0))
    await led.until(lambda snapshot: snapshot.count_of_service("large") > 0)
    await led.create(a_service("small", version=0))
    snapshot = await led.until(lambda snapshot: snapshot.count_of_service("small") > 0)
    assert snapshot.count_of_service("large") < many / 2
    await _end(leading)


async def test_a_task_placed_in_the_entry_of_a_part_of_the_decision_stays_with_its_node(led: LeaderHarness):
    """Both writes have one version. A task without its node would be forgotten before that has stopped it."""
    web = a_service("web", replicas=0, version=0)
    slots = range(1, CHANGES_PER_PART + 2)
    waiting = [a_task(f"t{n:03}", service=web, slot=n, state=TaskState.PENDING, version=0) for n in slots]
    await led.create(web)
    await led.write(*map(Create, waiting))
    last = led.snapshot.task(waiting[-1].id)
    assert last is not None
    placed = replace(last, node_id="n1", status=replace(last.status, state=TaskState.ASSIGNED))
    led.consensus.travels_along = encode_entry(Entry("scheduler", 1, 1, (Update(placed),)))
    # Without the scheduler: this test is.
    loop = LeaderLoop(
        store=led.store,
        writer=led.writer,
        clock=SYSTEM_CLOCK,
        entropy=SYSTEM_ENTROPY,
        offload=run_inline,
        hooks=FEATURES,
    )
    leading = asyncio.create_task(loop.run(strict_failures()))
    snapshot = await led.until(lambda snapshot: all(t.desired_state is TaskState.REMOVE for t in snapshot.tasks()))
    await _end(leading)
    assert [task.node_id for task in snapshot.tasks() if task.id == last.id] == ["n1"]


async def test_no_slot_is_given_up_because_half_of_a_decision_was_written(led: LeaderHarness):
    """A task that was shut down and has no successor means that its slot was given up."""
    replicas = CHANGES_PER_PART - 1
    web = a_service("web", replicas=replicas, version=0)
    await led.create(web)
    failed = [
        a_task(f"t{n:03}", service=web, slot=n, state=TaskState.FAILED, version=0) for n in range(1, replicas + 1)
    ]
    await led.write(*map(Create, failed))
    led.consensus.is_last = True
    leading = led.lead()
    await led.until(lambda snapshot: any(not task.is_wanted for task in snapshot.tasks()))
    await _end(leading)
    led.consensus.regain_quorum()
    leading = led.lead()
    await led.until(lambda snapshot: len({task.slot for task in snapshot.tasks() if task.is_live}) == replicas)
    await _end(leading)


async def test_a_new_leader_carries_on_where_the_old_one_stopped(led: LeaderHarness):
    await _end(led.lead())
    await led.create(a_service("web", replicas=3, version=0))
    leading = led.lead()
    await led.until(lambda snapshot: sum(t.state is TaskState.ASSIGNED for t in snapshot.tasks()) == 3)
    await _end(leading)
    again = led.lead()
    await led.create(a_service("db", version=0))
    await led.until(lambda snapshot: sum(t.service_id == "db" and bool(t.node_id) for t in snapshot.tasks()) == 1)
    await _end(again)
    assert len([t for t in led.tasks() if t.service_id == "web"]) == 3


@pytest.mark.parametrize("has_task", [False, True])
async def test_a_new_leader_cleans_up_after_the_last_service(led: LeaderHarness, has_task: bool):
    removed = a_service("web")
    await led.write(Create(a_revision(removed, version=0)))
    if has_task:
        await led.write(Create(replace(a_task(service=removed, node="n1", state=TaskState.SHUTDOWN), version=0)))
    leading = led.lead()
    await led.until(lambda snapshot: snapshot.count("revision") == snapshot.count("task") == 0)
    await _end(leading)


async def test_a_service_that_is_rolled_back_and_its_revision_are_one_write_however_large(led: LeaderHarness):
    """With two writes, a leader that failed between them would leave tasks that name a revision that is
    never written.
    """
    fits_just = ContainerSpec("web:1", env=(f"A={'x' * (ENTRY_BYTES_MAX // 2 - 10_000)}",))
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK)
    leading = led.lead()
    await led.create(a_service("web", container=fits_just, update=update, version=0))
    await led.until(lambda snapshot: any(t.state is TaskState.ASSIGNED for t in snapshot.tasks()))
    small = a_service("web", update=update).spec
    await led.writer.update(lambda snapshot: update_service(snapshot, "web", 0, small))
    snapshot = await led.until(lambda snapshot: any(t.spec_version == 2 and t.node_id for t in snapshot.tasks()))
    (failing,) = [t for t in snapshot.tasks() if t.spec_version == 2]
    await led.write(Update(replace(failing, status=replace(failing.status, state=TaskState.FAILED, err="no"))))
    snapshot = await led.until(
        lambda snapshot: (found := snapshot.service("web")) is not None and found.spec_version == 3
    )
    assert snapshot.revision("web.3") is not None
    await _end(leading)


async def test_a_node_that_shrinks_has_its_surplus_marked_to_be_moved(led: LeaderHarness):
    leading = led.lead()
    await led.create(a_service("fat", replicas=2, reserve_memory_bytes=3 * GIB, version=0))
    await led.until(lambda snapshot: sum(t.state is TaskState.ASSIGNED for t in snapshot.tasks()) == 2)
    for task in led.tasks():
        await led.write(
            Update(replace(led.snapshot.task(task.id), status=replace(task.status, state=TaskState.RUNNING)))
        )  # type: ignore[type-var]
    node = led.snapshot.node("n1")
    assert node is not None
    has = replace(node.description.resources, memory_bytes=4 * GIB)
    await led.write(Update(replace(node, description=replace(node.description, resources=has))))
    await led.until(lambda snapshot: any(t.move for t in snapshot.tasks()))
    await _end(leading)
    assert sum(t.move is not None for t in led.tasks()) == 1


async def test_a_schedule_is_followed_from_when_it_is_first_seen_under_any_leader(led: LeaderHarness):
    spec = replace(a_service("backup", job=ReplicatedJob(1, 1)).spec, schedule=CronSchedule("0 3 1 1 *"))
    leading = led.lead()
    await led.create(a_service("backup", spec=spec, version=0))
    await led.until(lambda snapshot: bool((found := snapshot.service("backup")) and found.cron.since))
    await _end(leading)
    first = led.snapshot.service("backup")
    again = led.lead()
    await led.create(a_service("web", version=0))
    await led.until(lambda snapshot: any(t.service_id == "web" for t in snapshot.tasks()))
    await _end(again)
    assert led.snapshot.service("backup") == first


async def test_after_an_outage_no_task_goes_to_a_node_that_was_only_ready_before_it():
    led, marked = LeaderHarness(), asyncio.Event()
    web = a_service("web", version=0)
    made = (a_cluster(version=0), a_node("away", version=0), web, a_revision(web, version=0))
    await led.writer.write([Create(each) for each in made])
    leading = led.lead(wait_until_schedulable=marked.wait)
    await until(led.store, lambda snapshot: bool(snapshot.tasks_of_service(web.id)))
    for _ in range(100):
        await asyncio.sleep(0)
    away = led.snapshot.node("away")
    unknown = replace(away, status=replace(away.status, state=NodeState.UNKNOWN))
    await led.writer.write([Update(unknown), Create(a_node("here", version=0))])
    marked.set()
    await until(led.store, lambda snapshot: all(task.node_id for task in snapshot.tasks_of_service(web.id)))
    leading.cancel()
    await asyncio.wait({leading})
    assert {task.node_id for task in led.snapshot.tasks_of_service(web.id)} == {"here"}


async def with_running_services(led: LeaderHarness, count: int, *, replicas: int) -> None:
    for number in range(count):
        service = a_service(f"small{number}", replicas=replicas, version=0)
        await led.create(service)
        slots = range(1, replicas + 1)
        await led.write(*(Create(a_task(f"t{number}.{n}", service=service, slot=n, node="n1")) for n in slots))


@pytest.mark.long
async def test_the_event_loop_runs_while_many_small_services_are_decided_between_the_parts_of_a_large_one(
    led: LeaderHarness,
):
    await with_running_services(led, 20, replicas=100)
    await led.create(a_service("large", replicas=3 * CHANGES_PER_PART, version=0))
    uninterrupted: list[int] = []
    longest = 0

    async def offload(decide: Callable[[], T], *, tasks: int) -> T:
        nonlocal longest
        if tasks == 3 * CHANGES_PER_PART and (node := led.snapshot.node("n1")) is not None:
            # Every small service has tasks on this node, so all of them are due after the first part.
            await led.write(Update(replace(node, spec=replace(node.spec, labels={"at": str(node.version)}))))
        elif tasks == 100:
            asyncio.get_running_loop().call_soon(uninterrupted.clear)
            uninterrupted.append(tasks)
            longest = max(longest, sum(uninterrupted))
        return decide()

    leading = led.lead(offload)
    await led.until(lambda snapshot: snapshot.count_of_service("large") == 3 * CHANGES_PER_PART)
    await _end(leading)
    assert 0 < longest <= TASKS_PER_YIELD + 100


async def test_a_service_is_not_decided_on_again_while_its_tasks_only_make_progress(led: LeaderHarness):
    await led.create(a_service("web", replicas=7, version=0))
    decisions: list[int] = []

    async def offload(decide: Callable[[], T], *, tasks: int) -> T:
        decisions.append(tasks)
        return decide()

    async def report(task: Task, state: TaskState) -> None:
        await led.write(Update(replace(task, status=replace(task.status, state=state))))

    leading = led.lead(offload)
    await led.until(lambda snapshot: sum(task.state is TaskState.ASSIGNED for task in snapshot.tasks()) == 7)
    decisions.clear()
    for task in led.tasks():
        await report(task, TaskState.RUNNING)
    # At most the decision that follows their creation.
    assert len(decisions) <= 1
    await report(led.tasks()[0], TaskState.FAILED)
    await led.until(lambda snapshot: snapshot.count("task") == 8)
    await _end(leading)


@pytest.mark.long
async def test_a_long_decision_postpones_its_own_service_and_no_other(led: LeaderHarness):
    class SkippingClock:
        skipped = 0.0

        def now(self) -> float:
            return SYSTEM_CLOCK.now() + self.skipped

        def monotonic(self) -> float:
            return SYSTEM_CLOCK.monotonic() + self.skipped

    clock, large = SkippingClock(), 7

    async def offload(decide: Callable[[], T], *, tasks: int) -> T:
        clock.skipped += 1.0 if tasks == large else 0.0
        return decide()

    loop = LeaderLoop(
        store=led.store, writer=led.writer, clock=clock, entropy=SYSTEM_ENTROPY, offload=offload, hooks=FEATURES
    )
    leading = asyncio.create_task(loop.run(strict_failures()))
    await led.create(a_service("large", replicas=large, version=0))
    await led.until(lambda snapshot: snapshot.count_of_service("large") == large)
    await led.write(Delete("task", led.tasks()[0].id, led.tasks()[0].version))
    for name in ("first", "second"):
        await led.create(a_service(name, version=0))
        await led.until(lambda snapshot, name=name: snapshot.count_of_service(name) == 1)
    assert led.snapshot.count_of_service("large") == large - 1
    clock.skipped += POSTPONE_SECONDS_MAX
    await led.until(lambda snapshot: snapshot.count_of_service("large") == large)
    await _end(leading)
