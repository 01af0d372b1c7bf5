"""The agent as a whole: what its task controllers observe, and how a node shuts down."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.fakes.agent_on_fakes import Node, assigned, running_agent
from lib.util.timeouts import eventually

from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with running_agent(tmp_path) as node:
        yield node


async def test_a_container_has_its_hook_run_before_it_is_signalled(node: Node):
    """The agent first reports to a new task's controller that there is no container."""
    node.agent.assign(assigned("t1", pre_stop=("flush",)))
    await node.until("t1", TaskState.RUNNING)
    node.agent.assign(assigned("t1", TaskState.SHUTDOWN))
    await node.until("t1", TaskState.COMPLETE)
    assert node.runtime.calls == ["pull", "create", "start", "execute", "stop"]


@pytest.mark.parametrize("how", ["shut down", "removed", "the machine goes down"])
async def test_the_image_pull_of_an_unwanted_task_is_cancelled(node: Node, how: str, monkeypatch: pytest.MonkeyPatch):
    is_over = asyncio.Event()

    async def pull(reference: str, _login: object) -> AsyncIterator[pb.PullProgress]:
        try:
            yield pb.PullProgress(status="downloading")
            await asyncio.Event().wait()
        finally:
            is_over.set()

    monkeypatch.setattr(node.runtime, "pull", pull)
    node.agent.assign(assigned("t1"))
    await node.until("t1", TaskState.PREPARING)
    if how == "shut down":
        node.agent.assign(assigned("t1", TaskState.SHUTDOWN))
        await node.until("t1", TaskState.SHUTDOWN)
    elif how == "removed":
        node.agent.assign(assigned("t1", TaskState.SHUTDOWN))
        await asyncio.sleep(0)
        node.agent.forget("t1")
        await eventually(lambda: node.journal.load() == [])
    else:
        await node.agent.end_tasks()
        await node.until("t1", TaskState.SHUTDOWN)
    assert is_over.is_set()
    assert node.runtime.kept == {}


async def test_a_task_that_managers_have_dropped_is_stopped_gracefully_too(node: Node):
    """As one that ran on while its node was cut off, or whose node leaves."""
    node.agent.assign(assigned("t1", pre_stop=("flush",)))
    await node.until("t1", TaskState.RUNNING)
    node.agent.forget("t1")
    await eventually(lambda: node.journal.load() == [])
    assert node.runtime.calls == ["pull", "create", "start", "execute", "stop", "remove"]


async def test_a_container_that_vanished_while_the_runtime_was_down_is_detected(node: Node):
    node.agent.assign(assigned("t1"))
    await node.until("t1", TaskState.RUNNING)
    node.runtime.restart(without="t1")
    await node.until("t1", TaskState.FAILED)
    assert node.agent.statuses()["t1"].err == "the container is gone"
