"""Which status reports are batched, and which are sent at once."""

import asyncio

import pytest
from lib.sim.virtual_time import on_a_virtual_clock
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.agent.dispatcher import reporter as module
from pyswarm.worker.agent.dispatcher.reporter import Reporter


def status(state: TaskState) -> TaskStatus:
    return TaskStatus(state=state)


async def test_intermediate_states_are_sent_together_with_the_next(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(module, "GATHER_SECONDS", 60.0)
    reporter = Reporter()
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
        taken = group.create_task(reporter.take())
        for state in (TaskState.ACCEPTED, TaskState.PREPARING):
            reporter.report("t1", status(state))
            await asyncio.sleep(0)
        assert not taken.done()
        reporter.report("t2", status(TaskState.RUNNING))
    assert taken.result() == {"t1": status(TaskState.PREPARING), "t2": status(TaskState.RUNNING)}


async def test_an_intermediate_state_is_sent_although_nothing_follows(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(module, "GATHER_SECONDS", 0.01)
    reporter = Reporter()
    reporter.report("t1", status(TaskState.PREPARING))
    async with asyncio.timeout(TIMEOUT_SECONDS):
        assert await reporter.take() == {"t1": status(TaskState.PREPARING)}


@pytest.mark.parametrize(
    ("later", "after_seconds", "sent", "sent_at"),
    [
        (TaskState.RUNNING, 1.0, TaskState.RUNNING, 1.0),
        (TaskState.READY, 1.0, TaskState.READY, 1.0),
        (TaskState.STARTING, 1.0, TaskState.STARTING, 2.0),
        (TaskState.RUNNING, 3.0, TaskState.PREPARING, 2.0),
    ],
)
@on_a_virtual_clock
async def test_in_a_large_cluster_a_report_waits_a_limited_time_for_starting_tasks(
    later: TaskState, after_seconds: float, sent: TaskState, sent_at: float
):
    loop, reporter = asyncio.get_running_loop(), Reporter()
    began = loop.time()
    reporter.report("t1", status(TaskState.FAILED))
    reporter.report("t2", status(TaskState.PREPARING))
    loop.call_later(after_seconds, reporter.report, "t2", status(later))
    assert await reporter.take(start_seconds=2.0) == {"t1": status(TaskState.FAILED), "t2": status(sent)}
    assert loop.time() - began == pytest.approx(sent_at)


async def test_requeued_statuses_are_sent_again_at_once(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(module, "GATHER_SECONDS", 60.0)
    reporter = Reporter()
    reporter.requeue({"t1": status(TaskState.PREPARING)})
    async with asyncio.timeout(TIMEOUT_SECONDS):
        assert await reporter.take() == {"t1": status(TaskState.PREPARING)}
