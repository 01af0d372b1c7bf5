"""Task volumes are created once, survive their agent, and leave nothing behind."""

import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import Confinement
from pyswarm.proto.model.resources import ResourceRequirements, Resources
from pyswarm.proto.model.spec import Companion, ContainerSpec, Mount, TaskSpec
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types
from pyswarm.worker.commands import run_command
from pyswarm.worker.volumes.task_storage import add_task_storage
from pyswarm.worker.volumes.task_volumes import TaskVolumes

pytestmark = pytest.mark.kernel

DISK = Mount(MountType.TASK, "logs", "/logs")
MEMORY = Mount(MountType.TASK, "tmp", "/tmp", in_memory=True, tmpfs_size_bytes=1 << 20)
TASK = TaskSpec(ContainerSpec(mounts=(DISK, MEMORY)))


@pytest.fixture
async def volumes(tmp_path: Path) -> AsyncIterator[TaskVolumes]:
    yield TaskVolumes(tmp_path / "tasks")
    await TaskVolumes(tmp_path / "tasks").keep_only(())
    assert str(tmp_path) not in Path("/proc/self/mountinfo").read_text()


def size_of(path: Path) -> int:
    status = os.statvfs(path)
    return status.f_blocks * status.f_frsize


async def test_a_task_without_volumes_or_companions_gets_nothing(volumes: TaskVolumes, tmp_path: Path) -> None:
    config = pb.ContainerConfig()
    add_task_storage(config, TaskSpec(), await volumes.create("t1", TaskSpec()))
    await volumes.remove("t1")
    assert (config, list(tmp_path.iterdir())) == (pb.ContainerConfig(), [])


async def test_volumes_keep_their_files_when_another_agent_prepares_them(volumes: TaskVolumes, tmp_path: Path) -> None:
    directory = Path(await volumes.create("t1", TASK))
    for name in ("logs", "tmp"):
        assert (directory / name / "_data").stat().st_mode & 0o7777 == 0o777
        (directory / name / "_data/file").write_text(name)
    restarted = TaskVolumes(tmp_path / "tasks")
    await restarted.keep_only({"t1"})
    await restarted.create("t1", TASK)
    assert [(directory / name / "_data/file").read_text() for name in ("logs", "tmp")] == ["logs", "tmp"]
    assert size_of(directory / "tmp/_data") == 1 << 20


async def test_the_group_and_the_options_of_companions_apply(volumes: TaskVolumes) -> None:
    sized = ContainerSpec(mounts=(MEMORY,), confinement=Confinement(shm_size_bytes=2 << 20))
    task = TaskSpec(companions=(Companion(container_spec=sized),) * 2, fs_group="7")
    directory = Path(await volumes.create("t1", task))
    status = (directory / "tmp/_data").stat()
    assert (status.st_gid, status.st_mode & 0o7777) == (7, 0o2777)
    assert (size_of(directory / "tmp"), size_of(directory / "_shm")) == (1 << 20, 2 << 20)


async def test_a_volume_in_memory_is_by_default_no_larger_than_the_memory_limits(volumes: TaskVolumes) -> None:
    limited = ResourceRequirements(limits=Resources(memory_bytes=8 << 20))
    main = ContainerSpec(mounts=(Mount(MountType.TASK, "default", "/default", in_memory=True), MEMORY))
    task = TaskSpec(main, resources=limited, companions=(Companion(resources=limited),))
    directory = Path(await volumes.create("t1", task))
    assert (size_of(directory / "default"), size_of(directory / "tmp")) == (16 << 20, 1 << 20)
    unlimited = TaskSpec(main, resources=limited, companions=(Companion(),))
    assert size_of(Path(await volumes.create("t2", unlimited), "default")) > 16 << 20


async def test_removal_copes_with_any_depth_and_follows_no_link(volumes: TaskVolumes, tmp_path: Path) -> None:
    directory = Path(await volumes.create("t1", TASK))
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/file").touch()
    (directory / "logs/_data/link").symlink_to(tmp_path / "outside")
    parent = os.open(directory / "logs/_data", os.O_PATH)
    for _ in range(1100):
        os.mkdir("deep", dir_fd=parent)
        parent, former = os.open("deep", os.O_PATH, dir_fd=parent), parent
        os.close(former)
    os.close(parent)
    await volumes.remove("t1")
    assert (directory.exists(), (tmp_path / "outside/file").exists()) == (False, True)


async def test_the_volumes_of_unknown_tasks_are_removed(volumes: TaskVolumes, tmp_path: Path) -> None:
    for task_id in ("known", "lost"):
        await volumes.create(task_id, TASK)
    await TaskVolumes(tmp_path / "tasks").keep_only({"known"})
    assert os.listdir(tmp_path / "tasks") == ["known"]


async def test_a_name_that_is_a_path_is_refused(volumes: TaskVolumes) -> None:
    with pytest.raises(InvalidArgument, match="invalid task volume name"):
        await volumes.create("t1", TaskSpec(ContainerSpec(mounts=(Mount(MountType.TASK, "../t2", "/t"),))))


@pytest.mark.parametrize(
    "config",
    [
        pb.ContainerConfig(mounts=[types.Mount(type=types.TMPFS, target="/dev/shm/")]),
        pb.ContainerConfig(confinement=types.Confinement(ipc_namespace="host")),
    ],
)
def test_a_container_that_chooses_its_shared_memory_keeps_it(config: pb.ContainerConfig) -> None:
    before = list(config.mounts)
    add_task_storage(config, TaskSpec(companions=(Companion(),)), "/tasks/t1")
    assert list(config.mounts) == before


async def ended_with_files(volumes: TaskVolumes, *, is_initialized: bool = True) -> Path:
    directory = Path(await volumes.create("t1", TASK))
    for name in ("logs", "tmp"):
        (directory / name / "_data/file").write_text(name)
    if is_initialized:
        volumes.mark_initialized("t1", boot="first")
    volumes.retain("t1")
    return directory


def files_in(directory: str) -> list[str]:
    return sorted(file.read_text() for file in Path(directory).glob("*/_data/file"))


async def test_the_next_task_takes_retained_volumes_over(volumes: TaskVolumes) -> None:
    await ended_with_files(volumes)
    directory = await volumes.create("t2", TASK)
    assert [await volumes.take_over("t2", source_id="t1") for _ in range(2)] == ["first"] * 2
    await volumes.remove("t1")
    assert files_in(directory) == ["logs", "tmp"]


async def test_half_initialized_volumes_are_not_taken_over(volumes: TaskVolumes) -> None:
    await ended_with_files(volumes, is_initialized=False)
    directory = await volumes.create("t2", TASK)
    assert (await volumes.take_over("t2", source_id="t1"), files_in(directory)) == (None, [])


async def test_a_volume_in_memory_is_empty_and_in_memory_after_a_reboot(volumes: TaskVolumes) -> None:
    await run_command("umount", str(await ended_with_files(volumes) / "tmp"))
    directory = await volumes.create("t2", TASK)
    await volumes.take_over("t2", source_id="t1")
    assert (files_in(directory), size_of(Path(directory, "tmp/_data"))) == (["logs"], 1 << 20)
