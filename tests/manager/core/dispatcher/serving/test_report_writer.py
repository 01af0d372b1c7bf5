"""Reports are written in batches, and their callers are not all answered at once."""

import asyncio

import pytest
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_task
from lib.util.entropy import SeededEntropy
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.core.dispatcher.serving.report_writer import ANSWERS_PER_YIELD, REPORTS_PER_WRITE, ReportWriter
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Listeners, TaskStatus
from pyswarm.proto.model.states import TaskState


async def test_answering_hundreds_of_calls_yields_to_the_event_loop() -> None:
    store = Store()
    writer = Writer(SingleNodeConsensus(store), store, clock=FakeClock(), entropy=SeededEntropy(1))
    ids = [f"t{number}" for number in range(REPORTS_PER_WRITE)]
    await writer.write([Create(a_task(id, node="n1", state=TaskState.ASSIGNED, version=0)) for id in ids])
    reports, answered = ReportWriter(store=store, writer=writer, clock=FakeClock()), 0

    async def report(id: str) -> None:
        nonlocal answered
        await reports.write([Report("n1", id, TaskStatus(state=TaskState.ACCEPTED))])
        answered += 1

    async with asyncio.TaskGroup() as group:
        running = group.create_task(reports.run())
        for id in ids:
            group.create_task(report(id))
        most_in_a_turn = 0
        while answered < len(ids):
            before = answered
            await asyncio.sleep(0)
            most_in_a_turn = max(most_in_a_turn, answered - before)
        running.cancel()
    assert most_in_a_turn == ANSWERS_PER_YIELD
    assert all(task.state is TaskState.ACCEPTED for task in store.view.tasks())


async def test_listeners_that_were_reported_during_an_upgrade_are_stored_after_it() -> None:
    store = Store()
    writer = Writer(SingleNodeConsensus(store), store, clock=FakeClock(), entropy=SeededEntropy(1))
    ids = [f"t{number}" for number in range(REPORTS_PER_WRITE + 10)]
    await writer.write([Create(replace(a_cluster(), format=3, version=0))])
    await writer.write([Create(a_task(id, node="n1", state=TaskState.ASSIGNED, version=0)) for id in ids])
    reports = ReportWriter(store=store, writer=writer, clock=FakeClock())
    old, new = (TaskStatus(TaskState.RUNNING, listeners=Listeners((port,))) for port in (80, 81))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(reports.run())
        await reports.write([Report("n1", id, old) for id in ids])
        assert {(task.state, task.status.listeners) for task in store.view.tasks()} == {(TaskState.RUNNING, None)}
        assert store.view.cluster is not None
        await writer.write([Update(replace(store.view.cluster, format=4))])
        reports.recheck_format()
        await reports.write([Report("n1", "t0", new)])
        await eventually(lambda: all(task.status.listeners for task in store.view.tasks()))
        running.cancel()
    assert [task.id for task in store.view.tasks() if task.status.listeners != old.listeners] == ["t0"]


@pytest.mark.parametrize(("format_", "is_stored"), [(4, False), (5, True)])
def test_a_passed_check_is_stored_once_all_managers_can_read_it(format_: int, is_stored: bool) -> None:
    task = a_task("t1", node="n1", state=TaskState.STARTING)
    snapshot = Snapshot.of(replace(a_cluster(), format=format_), task, version=1)
    (change,) = fold(snapshot, [Report("n1", "t1", TaskStatus(TaskState.RUNNING, is_checked=True))], now=1).changes
    assert (change.object.state, change.object.status.is_checked) == (TaskState.RUNNING, is_stored)
