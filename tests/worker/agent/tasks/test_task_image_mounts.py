"""The agent fetches the images of mounts, and reports the files that an ended task has written in them."""

from pathlib import Path

import pytest
from lib.fakes.agent_on_fakes import assigned, running_agent

from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.objects import WrittenFiles
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import MountType, TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb

WRITABLE = (Mount(MountType.IMAGE, "files:1", "/app", writable=True),)


@pytest.mark.parametrize(("has_volume", "pulls"), [(False, 3), (True, 2)])
async def test_a_seed_is_pulled_only_for_a_missing_volume(tmp_path: Path, has_volume: bool, pulls: int) -> None:
    mounts = (*WRITABLE, Mount(MountType.VOLUME, "data", "/data", seed_image="seed:1"))
    async with running_agent(tmp_path, has_volume=lambda _: has_volume) as node:
        node.agent.assign(assigned("t1", mounts=mounts))
        await node.until("t1", TaskState.RUNNING)
        assert node.runtime.calls.count("pull") == pulls


async def test_a_crashed_task_reports_what_it_has_written(tmp_path: Path) -> None:
    async with running_agent(tmp_path) as node:
        node.runtime.written["t1"] = WrittenFiles(("/app/db",), 1)
        node.agent.assign(assigned("t1", mounts=WRITABLE))
        await node.until("t1", TaskState.RUNNING)
        node.runtime.change("t1", pb.STOPPED, exit_code=1)
        await node.until("t1", TaskState.FAILED)
        assert node.agent.statuses()["t1"].discarded_files == WrittenFiles(("/app/db",), 1)


async def test_a_task_ends_even_if_its_files_cannot_be_listed(tmp_path: Path) -> None:
    async with running_agent(tmp_path) as node:
        node.runtime.failures["written_files"] = Unavailable("no answer")
        node.agent.assign(assigned("t1", mounts=WRITABLE))
        await node.until("t1", TaskState.RUNNING)
        node.agent.assign(assigned("t1", TaskState.SHUTDOWN, mounts=WRITABLE))
        await node.until("t1", TaskState.SHUTDOWN)
        assert node.agent.statuses()["t1"].discarded_files == WrittenFiles(error="no answer")
