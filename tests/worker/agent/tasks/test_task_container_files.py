"""The agent hands a persistent replica's files to its next task, just before that task starts."""

from pathlib import Path

import pytest
from lib.fakes.agent_on_fakes import assigned, running_agent
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.common.rules.storage.container_files import has_had_files
from pyswarm.proto.model.attempts import EarlierAttempts
from pyswarm.proto.model.states import FilesFate, TaskState
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.steps import Step, next_step


def successor(desired: TaskState = TaskState.RUNNING, *, overlaps: bool = False) -> AcceptedTask:
    accepted, earlier = assigned("t2", desired), EarlierAttempts(files_task_id="t1", overlaps=overlaps)
    return replace(accepted, task=replace(accepted.task, keeps_files=True, earlier=earlier))


async def test_a_task_waits_for_its_predecessor_to_stop(tmp_path: Path) -> None:
    async with running_agent(tmp_path, paths=NodePaths(tmp_path)) as node:
        node.agent.assign(assigned("t1"))
        await node.until("t1", TaskState.RUNNING)
        node.agent.assign(successor())
        await node.until("t2", TaskState.READY)
        await eventually(lambda: "previous task" in node.agent.statuses()["t2"].err)
        assert node.agent.statuses()["t2"].state is TaskState.READY
        node.agent.assign(assigned("t1", TaskState.SHUTDOWN))
        await node.until("t2", TaskState.RUNNING)
        assert node.runtime.kept["t2"].config.files_from == "t1"


async def test_a_task_that_starts_first_does_not_wait(tmp_path: Path) -> None:
    async with running_agent(tmp_path, paths=NodePaths(tmp_path)) as node:
        node.agent.assign(assigned("t1"))
        await node.until("t1", TaskState.RUNNING)
        node.agent.assign(successor(overlaps=True))
        await node.until("t2", TaskState.RUNNING)
        assert node.agent.statuses()["t2"].state is TaskState.RUNNING


async def test_a_task_that_is_cancelled_before_its_start_has_not_taken_the_files(tmp_path: Path) -> None:
    async with running_agent(tmp_path, paths=NodePaths(tmp_path)) as node:
        node.agent.assign(successor(TaskState.READY))
        await node.until("t2", TaskState.READY)
        node.agent.assign(successor(TaskState.SHUTDOWN))
        await node.until("t2", TaskState.SHUTDOWN)
        assert "take_files" not in node.runtime.calls
        assert not has_had_files(replace(successor().task, status=node.agent.statuses()["t2"]))


@pytest.mark.parametrize(("desired", "was_started"), [(TaskState.READY, False), (TaskState.RUNNING, True)])
async def test_a_stopped_task_says_whether_its_container_was_started(
    tmp_path: Path, desired: TaskState, was_started: bool
) -> None:
    async with running_agent(tmp_path, paths=NodePaths(tmp_path)) as node:
        node.runtime.on_start = lambda id: node.runtime.kept[id].MergeFrom(pb.Container(started_at=1.0))
        node.agent.assign(assigned("t1", desired))
        await node.until("t1", desired)
        node.agent.assign(assigned("t1", TaskState.SHUTDOWN))
        await node.until("t1", TaskState.SHUTDOWN)
        assert node.agent.statuses()["t1"].was_started is was_started


async def test_docker_engine_is_not_asked_to_keep_files(tmp_path: Path) -> None:
    async with running_agent(tmp_path, paths=None) as node:
        node.agent.assign(successor())
        await node.until("t2", TaskState.RUNNING)
        assert not node.runtime.kept["t2"].config.keeps_files
        assert "take_files" not in node.runtime.calls


def test_a_running_task_fails_if_a_power_cut_has_erased_its_containers_start() -> None:
    running, container = TaskState.RUNNING, pb.Container(state=pb.CREATED)
    assert next_step(running, running, container, must_release=True, has_rebooted=True) is Step.REBOOTED


@pytest.mark.parametrize(
    ("changes", "is_discarded"),
    [
        ({}, False),
        ({"desired_state": TaskState.REMOVE, "slot": 1}, True),
        ({"desired_state": TaskState.REMOVE, "slot": 0}, False),
        ({"desired_state": TaskState.REMOVE, "slot": 0, "files_fate": FilesFate.DISCARD}, True),
    ],
    ids=["no word", "scaled down", "drained global task", "removed global service"],
)
async def test_a_removal_discards_files_only_on_request(tmp_path: Path, changes: dict, is_discarded: bool) -> None:
    async with running_agent(tmp_path, paths=NodePaths(tmp_path)) as node:
        accepted = assigned("t1")
        node.agent.assign(accepted)
        await node.until("t1", TaskState.RUNNING)
        node.agent.assign(replace(accepted, task=replace(accepted.task, **changes)))
        node.agent.forget("t1")
        await eventually(lambda: "t1" not in node.runtime.kept)
        assert node.runtime.are_files_discarded == {"t1": is_discarded}


@pytest.mark.parametrize("fate", [FilesFate.SET_ASIDE, FilesFate.DISCARD])
async def test_an_ended_tasks_files_meet_their_fate_at_once(tmp_path: Path, fate: FilesFate) -> None:
    async with running_agent(tmp_path, paths=NodePaths(tmp_path)) as node:
        node.agent.assign(assigned("t1"))
        await node.until("t1", TaskState.RUNNING)
        node.agent.assign(stopped := assigned("t1", TaskState.SHUTDOWN))
        await node.until("t1", TaskState.SHUTDOWN)
        node.agent.assign(replace(stopped, task=replace(stopped.task, files_fate=fate)))
        await eventually(lambda: node.runtime.are_files_discarded == {"t1": fate is FilesFate.DISCARD})
        assert "t1" in node.runtime.kept
