"""The agent creates and checks a task's host folders, and maps Docker's paths."""

import errno
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.fakes.task_harness import TaskHarness
from msgspec.structs import replace

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import HostFolder
from pyswarm.proto.model.states import FolderState, TaskState
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2, types_pb2
from pyswarm.worker.agent.tasks import docker_paths, host_folders
from pyswarm.worker.agent.tasks.journal import AcceptedTask


@pytest.fixture
async def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[TaskHarness]:
    monkeypatch.setattr(host_folders, "POLL_SECONDS", 0.005)
    monkeypatch.setattr(host_folders, "FILLED_POLL_SECONDS", 0.005)
    harness = TaskHarness(tmp_path)
    yield harness
    await harness.stop()


def require(harness: TaskHarness, **states: FolderState) -> None:
    folders = tuple(HostFolder(path, state) for path, state in states.items())
    harness.accepted = replace(harness.accepted, task=replace(harness.accepted.task, required_folders=folders))
    harness.controller.assign(harness.accepted)


async def test_a_missing_folder_is_created_and_its_content_reported(harness: TaskHarness, tmp_path: Path):
    folder = tmp_path / "data/db"
    require(harness, **{str(folder): FolderState.MISSING})
    harness.start()
    (reported,) = (await harness.until(TaskState.RUNNING)).folders
    assert reported == HostFolder(str(folder), FolderState.EMPTY, disk_id=host_folders.read_folder(str(folder)).disk_id)
    (folder / "rows").touch()
    await harness.until_reported(lambda status: status.folders[0].state is FolderState.FILLED)
    (folder / "rows").unlink()
    await harness.until_reported(lambda status: status.folders[0].state is FolderState.EMPTY)


async def test_a_restarted_agent_watches_the_folders_that_it_has_reported(harness: TaskHarness, tmp_path: Path):
    folder = tmp_path / "db"
    require(harness, **{str(folder): FolderState.MISSING})
    harness.start()
    status = await harness.until(TaskState.RUNNING)
    await harness.stop()
    harness.accepted = replace(
        harness.accepted, status=status, task=replace(harness.accepted.task, required_folders=())
    )
    harness.controller = harness.make()
    for container in await harness.runtime.containers():
        harness.controller.observe(container)
    harness.start()
    (folder / "rows").touch()
    await harness.until_reported(lambda status: status.folders and status.folders[0].state is FolderState.FILLED)
    assert harness.reports[-1].state is TaskState.RUNNING


async def test_a_task_waits_for_content_and_creates_nothing_meanwhile(harness: TaskHarness, tmp_path: Path):
    folder, other = tmp_path / "db", tmp_path / "other"
    require(harness, **{str(other): FolderState.MISSING, str(folder): FolderState.FILLED})
    harness.start()
    await harness.until_reported(lambda status: "which is missing on node host1" in status.err)
    (folder / "lost+found").mkdir(parents=True)
    await harness.until_reported(lambda status: "which is empty on node host1" in status.err)
    assert (harness.reports[-1].state, other.exists()) == (TaskState.READY, False)
    (folder / "rows").touch()
    assert not (await harness.until(TaskState.RUNNING)).err


async def test_a_waiting_task_stops_without_a_report_about_the_folder(harness: TaskHarness, tmp_path: Path):
    require(harness, **{str(tmp_path / "db"): FolderState.FILLED})
    harness.start()
    await harness.until_reported(lambda status: status.err)
    harness.desire(TaskState.SHUTDOWN)
    assert not (await harness.until(TaskState.SHUTDOWN)).folders


async def test_a_full_disk_does_not_end_the_wait(harness: TaskHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    require(harness, **{str(tmp_path / "db"): FolderState.EMPTY})
    write, failures = harness.journal.write, [OSError(errno.ENOSPC, "full")]

    def write_or_fail(task: AcceptedTask) -> None:
        if task.status.err and failures:
            raise failures.pop()
        write(task)

    monkeypatch.setattr(harness.journal, "write", write_or_fail)
    harness.start()
    await harness.until_reported(lambda status: "which is missing" in status.err)
    assert not failures


@pytest.mark.parametrize("is_unmounted", [False, True])
async def test_the_last_report_has_what_the_program_has_left(
    harness: TaskHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_unmounted: bool
):
    folder = tmp_path / "db"
    folder.mkdir()
    monkeypatch.setattr(host_folders, "POLL_SECONDS", 0.005 if is_unmounted else 3600)
    require(harness, **{str(folder): FolderState.EMPTY})
    harness.start()
    await harness.until(TaskState.RUNNING)
    (folder / "dump").touch()
    if is_unmounted:
        await harness.until_reported(lambda status: status.folders[0].state is FolderState.FILLED)
        folder.rename(tmp_path / "disk")
        folder.mkdir()
    harness.desire(TaskState.SHUTDOWN)
    assert (await harness.until(TaskState.SHUTDOWN)).folders[0].state is FolderState.FILLED


def mapped(source: str, paths: NodePaths) -> list[tuple[int, str, str]]:
    mount = types_pb2.Mount(type=types_pb2.BIND, source=source, target="/in", create_source=True)
    config = runtime_pb2.ContainerConfig(mounts=[mount])
    docker_paths.map_docker_paths(config, paths)
    assert config.mounts[0].create_source == (config.mounts[0].source == source)
    return [(mount.type, mount.source, mount.target) for mount in config.mounts]


def test_dockers_paths_are_mapped_only_where_they_are_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    paths, present, bind = NodePaths(tmp_path), set[str](), types_pb2.BIND
    monkeypatch.setattr("os.path.exists", present.__contains__)
    with pytest.raises(FailedPrecondition, match=r"`enabled = true` below \[docker-api\]"):
        mapped("/var/run/docker.sock", paths)
    present.add(str(paths.docker_socket))
    assert mapped("/var/run/docker.sock", paths) == [(bind, str(paths.docker_socket), "/in")]
    assert mapped("/var/lib/docker/volumes/a/_data", paths) == [(bind, f"{paths.volumes}/a/_data", "/in")]
    assert mapped("/var/lib/docker/", paths) == [
        (bind, str(paths.volumes), "/in/volumes"),
        (types_pb2.TMPFS, "", "/in"),
    ]
    present.update(("/var/run/docker.sock", "/var/lib/docker"))
    for source in ("/var/run/docker.sock", "/var/lib/docker", "/var/lib/docker/containers"):
        assert mapped(source, paths) == [(bind, source, "/in")]


async def test_a_task_waits_while_its_path_leads_to_another_folder_on_a_disk(harness: TaskHarness, tmp_path: Path):
    own, other, path = tmp_path / "own", tmp_path / "other", tmp_path / "db"
    for folder in (own, other):
        (folder / "rows").mkdir(parents=True)
    path.symlink_to(other)
    required = (HostFolder(str(path), FolderState.FILLED, disk_id=host_folders.read_folder(str(own)).disk_id),)
    harness.accepted = replace(harness.accepted, task=replace(harness.accepted.task, required_folders=required))
    harness.controller.assign(harness.accepted)
    harness.start()
    await harness.until_reported(lambda status: "which is a separate copy on node host1" in status.err)

    path.unlink()
    path.symlink_to(own)
    await harness.until(TaskState.RUNNING)
