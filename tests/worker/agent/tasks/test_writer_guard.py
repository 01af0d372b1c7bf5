"""The node itself keeps a task from starting beside another writer, whatever the managers have assigned."""

import asyncio
import os
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest
from lib.fakes import agent_on_fakes
from lib.fakes.agent_on_fakes import Node, running_agent
from lib.fakes.runtime import FakeRuntime
from lib.util.timeouts import eventually
from lib.worlds.volume_world import BIND, LOCAL, exclusive, read_only
from msgspec.structs import replace

from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.spec import Mount, VolumeSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.agent.tasks import writer_guard
from pyswarm.worker.agent.tasks.journal import AcceptedTask


class SlowRuntime(FakeRuntime):
    """Containers stop only when the test lets them."""

    def __init__(self) -> None:
        super().__init__()
        self.may_stop = asyncio.Event()

    async def stop(self, container_id: str, *, grace_seconds: float) -> pb.Container:
        await self.may_stop.wait()
        return await super().stop(container_id, grace_seconds=grace_seconds)


def assigned(task_id: str, desired: TaskState = TaskState.RUNNING, *, mounts: tuple[Mount, ...]) -> AcceptedTask:
    return replace(agent_on_fakes.assigned(task_id, desired, mounts=mounts), service_name="web")


async def wait_reason(node: Node, task_id: str) -> str:
    await eventually(lambda: task_id in (statuses := node.agent.statuses()) and bool(statuses[task_id].err))
    assert node.runtime.kept[task_id].state == pb.CREATED
    return node.agent.statuses()[task_id].err


@pytest.mark.parametrize(
    ("first", "second"), [(exclusive(LOCAL), LOCAL), (LOCAL, exclusive(LOCAL)), (exclusive(BIND), exclusive(BIND))]
)
async def test_of_two_tasks_assigned_together_one_waits_until_the_other_ends(
    tmp_path: Path, first: Mount, second: Mount
):
    async with running_agent(tmp_path) as node:
        node.agent.assign_all([assigned("t1", mounts=(first,)), assigned("t2", mounts=(second,))])
        await eventually(lambda: any(status.state is TaskState.RUNNING for status in node.agent.statuses().values()))
        running, waiting = sorted(("t1", "t2"), key=lambda id: node.agent.statuses()[id].state, reverse=True)
        assert (await wait_reason(node, waiting)).endswith(f"service web ({running}) has it mounted for writing")
        assert node.agent.statuses()[waiting].reason.args["owner"] == "web"
        node.runtime.change(running, pb.STOPPED, exit_code=1)
        await node.until(waiting, TaskState.RUNNING)
        assert node.agent.statuses()[waiting].err == ""


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (LOCAL, LOCAL),
        (exclusive(LOCAL), read_only(LOCAL)),
        (exclusive(LOCAL), exclusive(replace(LOCAL, source="other"))),
    ],
    ids=["not exclusive", "a reader", "another volume"],
)
async def test_other_tasks_run_side_by_side(tmp_path: Path, first: Mount, second: Mount):
    async with running_agent(tmp_path) as node:
        for task_id, mount in (("t1", first), ("t2", second)):
            node.agent.assign(assigned(task_id, mounts=(mount,)))
            await node.until(task_id, TaskState.RUNNING)


def folder_and_link(tmp_path: Path) -> tuple[Mount, Mount]:
    """Return two mounts of one folder, of which the second has a symbolic link in its path."""
    (tmp_path / "disk/pg").mkdir(parents=True)
    (tmp_path / "link").symlink_to("disk")
    return replace(BIND, source=f"{tmp_path}/disk/pg"), replace(BIND, source=f"{tmp_path}/link/pg")


def as_volume(bind: Mount) -> Mount:
    return replace(LOCAL, volume=VolumeSpec(options={"type": "none", "o": "bind", "device": bind.source}))


@pytest.mark.parametrize(
    "arrange",
    [
        lambda folder, link: (exclusive(folder), exclusive(link)),
        lambda folder, link: (link, exclusive(folder)),
        lambda folder, link: (exclusive(link), folder),
        lambda folder, link: (exclusive(folder), as_volume(link)),
    ],
    ids=["both exclusive", "the second exclusive", "the first exclusive", "a bind volume"],
)
async def test_a_symbolic_link_gives_a_folder_no_second_writer(tmp_path: Path, arrange):
    first, second = arrange(*folder_and_link(tmp_path))
    async with running_agent(tmp_path) as node:
        node.agent.assign(assigned("t1", mounts=(first,)))
        await node.until("t1", TaskState.RUNNING)

        node.agent.assign(assigned("t2", mounts=(second,)))
        assert (await wait_reason(node, "t2")).endswith("service web (t1) has it mounted for writing")

        node.runtime.change("t1", pb.STOPPED, exit_code=1)
        await node.until("t2", TaskState.RUNNING)


async def test_a_writer_keeps_its_folder_when_its_link_is_changed(tmp_path: Path):
    folder, link = map(exclusive, folder_and_link(tmp_path))
    async with running_agent(tmp_path) as node:
        node.agent.assign(assigned("t1", mounts=(link,)))
        await node.until("t1", TaskState.RUNNING)
        (tmp_path / "link").unlink()

        node.agent.assign(assigned("t2", mounts=(folder,)))
        assert "(t1)" in await wait_reason(node, "t2")


async def test_a_file_server_that_hangs_keeps_no_task_from_another_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    is_back, realpath = threading.Event(), os.path.realpath
    monkeypatch.setattr(os.path, "realpath", lambda path, **more: is_back.wait() if path == "/nfs" else realpath(path))
    monkeypatch.setattr(writer_guard, "RESOLVE_TIMEOUT_SECONDS", 0.05)
    try:
        async with running_agent(tmp_path) as node:
            for task_id, mount in (("t1", replace(BIND, source="/nfs")), ("t2", exclusive(BIND))):
                node.agent.assign(assigned(task_id, mounts=(mount,)))
                await node.until(task_id, TaskState.RUNNING)
    finally:
        is_back.set()


async def test_a_task_waits_for_one_that_the_managers_have_forgotten(tmp_path: Path):
    runtime = SlowRuntime()
    async with running_agent(tmp_path, runtime) as node:
        node.agent.assign(assigned("old", mounts=(LOCAL,)))
        await node.until("old", TaskState.RUNNING)
        node.agent.assign_all([assigned("new", mounts=(LOCAL,))])
        assert (await wait_reason(node, "new")).endswith("is still stopping")
        runtime.may_stop.set()
        await node.until("new", TaskState.RUNNING)


async def test_a_restarted_agent_still_knows_the_volumes_writer(tmp_path: Path):
    async with running_agent(tmp_path) as node:
        node.agent.assign(assigned("t1", mounts=(exclusive(LOCAL),)))
        await node.until("t1", TaskState.RUNNING)
    async with running_agent(tmp_path, node.runtime) as restarted:
        restarted.agent.assign(assigned("t2", mounts=(LOCAL,)))
        assert (await wait_reason(restarted, "t2")).startswith("waits for exclusive volume pg: a task of service")


async def test_an_exclusive_mount_waits_for_a_standalone_container(tmp_path: Path):
    runtime = FakeRuntime()
    await runtime.create("c" * 64, pb.ContainerConfig(mounts=[to_message(LOCAL, types_pb2.Mount)]))
    await runtime.start("c" * 64)
    async with running_agent(tmp_path, runtime) as node:
        node.agent.assign(assigned("t1", mounts=(exclusive(LOCAL),)))
        assert f"container {'c' * 12} has it mounted" in await wait_reason(node, "t1")
        runtime.change("c" * 64, pb.STOPPED)
        await node.until("t1", TaskState.RUNNING)


async def test_a_task_that_fails_to_start_or_is_cancelled_releases_its_mounts(tmp_path: Path):
    async with running_agent(tmp_path) as node:
        mounts = (exclusive(LOCAL),)
        node.runtime.failures["start"] = FailedPrecondition("no such program")
        node.agent.assign(assigned("failed", mounts=mounts))
        await node.until("failed", TaskState.FAILED)
        node.agent.assign(assigned("t2", mounts=mounts))
        await node.until("t2", TaskState.RUNNING)
        node.agent.assign(assigned("cancelled", mounts=mounts))
        await wait_reason(node, "cancelled")
        node.agent.assign(assigned("cancelled", TaskState.SHUTDOWN, mounts=mounts))
        await node.until("cancelled", TaskState.SHUTDOWN)
        node.runtime.change("t2", pb.STOPPED)
        node.agent.assign(assigned("t4", mounts=mounts))
        await node.until("t4", TaskState.RUNNING)


async def test_a_task_whose_volumes_are_named_after_its_end_is_no_writer_again(tmp_path: Path):
    mounts = (exclusive(LOCAL), replace(LOCAL, source="", target="/anonymous"))
    old = assigned("old", mounts=mounts)
    async with running_agent(tmp_path) as node:
        node.agent.assign(old)
        await node.until("old", TaskState.RUNNING)
        node.runtime.change("old", pb.STOPPED, exit_code=1)
        await node.until("old", TaskState.FAILED)
        node.agent.assign(replace(old, task=replace(old.task, keeps_volumes=True)))
        await eventually(lambda: bool(node.agent.statuses()["old"].named_volumes))

        node.agent.assign(assigned("new", mounts=mounts))
        await node.until("new", TaskState.RUNNING)


@pytest.mark.parametrize("mount", [LOCAL, BIND, exclusive(BIND)])
async def test_a_task_is_compared_only_with_writers_of_its_own_storage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mount: Mount
):
    monkeypatch.setattr(writer_guard, "blocking_claim", compare := Mock(return_value=None))
    guard = writer_guard.WriterGuard("n1", NodeDescription())
    for task_id in ("t1", "t2", "t3"):
        guard.assign(assigned(task_id, mounts=(replace(mount, source=f"{tmp_path}/{task_id}"),)))
        assert not await guard.acquire(task_id, Mock())
    compare.assert_not_called()


async def test_a_container_that_is_seen_before_its_task_holds_the_tasks_claims():
    guard = writer_guard.WriterGuard("n1", NodeDescription())
    config = pb.ContainerConfig(mounts=[to_message(BIND, types_pb2.Mount)])
    guard.observe(pb.Container(id="t1", state=pb.CONTAINER_RUNNING, config=config))
    guard.assign(assigned("t1", mounts=(BIND, exclusive(LOCAL))))

    guard.assign(assigned("t2", mounts=(LOCAL,)))
    assert await guard.acquire("t2", Mock())
