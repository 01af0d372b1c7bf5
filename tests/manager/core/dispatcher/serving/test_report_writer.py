"""Reports are written in batches, and their callers are not all answered at once."""

import asyncio

from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_task
from lib.util.entropy import SeededEntropy

from pyswarm.manager.core.dispatcher.reports import Report
from pyswarm.manager.core.dispatcher.serving.report_writer import ANSWERS_PER_YIELD, REPORTS_PER_WRITE, ReportWriter
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import TaskStatus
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
