"""File systems of volumes are mounted for the first container and unmounted after the last, whatever goes wrong."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from lib.fakes.volume_plugin import volume_plugin

from pyswarm.agent_runtime.volume.file_system import FileSystem
from pyswarm.agent_runtime.volume.mounted import MountedVolumes
from pyswarm.agent_runtime.volume.plugins import Plugins
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import types_pb2 as types

NFS = {"type": "nfs", "device": "nas:/data"}
OTHER = {"type": "nfs", "device": "nas:/other"}


class Kernel:
    """A `Mounting` without a kernel."""

    def __init__(self) -> None:
        self.mounts: dict[Path, FileSystem] = {}
        self.answers = threading.Event()
        self.answers.set()
        self.unmounted = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    def mount(self, wanted: FileSystem, at: Path) -> None:
        self.answers.wait()
        assert at.is_dir()
        assert at not in self.mounts
        if wanted.source == "nas:/refused":
            raise FailedPrecondition("cannot mount nfs nas:/refused: Permission denied", remedy="Allow it.")
        self.mounts[at] = wanted

    def unmount(self, at: Path) -> None:
        del self.mounts[at]
        self._loop.call_soon_threadsafe(self.unmounted.set)

    def mounted(self, root: Path) -> list[Path]:
        return [*self.mounts]


@asynccontextmanager
async def daemon(root: Path, kernel: Kernel, *, seconds: float = 60.0) -> AsyncIterator[MountedVolumes]:
    volumes = Volumes(root.resolve() / "volumes", lambda: 0.0)
    volumes.prepare()
    async with asyncio.TaskGroup() as tasks:
        plugins = Plugins("owner", root / "plugins")
        mounted = MountedVolumes(volumes, kernel, plugins, tasks, look_up=lambda _: "10.0.0.1", seconds=seconds)
        yield mounted
        mounted.close()


def volume(options: dict[str, str], name: str = "data") -> list[types.Mount]:
    return [
        types.Mount(type=types.VOLUME, source=name, target="/data", volume=types.VolumeSpec(options=options)),
        types.Mount(type=types.BIND, source="/srv", target="/srv"),
    ]


async def test_the_first_container_mounts_a_volume_and_the_last_unmounts_it(tmp_path: Path) -> None:
    kernel = Kernel()
    async with daemon(tmp_path, kernel) as volumes:
        await asyncio.gather(*(volumes.hold(name, volume(NFS)) for name in "ab"))
        assert [*kernel.mounts.values()] == [FileSystem("nfs", "nas:/data", ("vers=3", "addr=10.0.0.1"))]
        with pytest.raises(FailedPrecondition, match="with other options for a, b"):
            await volumes.hold("c", volume(OTHER))
        await volumes.release("a")
        assert kernel.mounts
        await volumes.release("b")
        assert not kernel.mounts
        await volumes.hold("c", volume(OTHER))
        assert [wanted.source for wanted in kernel.mounts.values()] == ["nas:/other"]


async def test_a_new_daemon_keeps_only_the_mounts_of_running_containers(tmp_path: Path) -> None:
    kernel = Kernel()
    async with daemon(tmp_path, kernel) as volumes:
        await volumes.hold("a", volume(NFS))
        await volumes.hold("b", volume(NFS, "left"))
    by_hand = tmp_path.resolve() / "volumes/own/_data"
    kernel.mounts[by_hand] = FileSystem("ext4", "/dev/sdb1")
    async with daemon(tmp_path, kernel) as volumes:
        volumes.adopt({"a": volume(NFS)})
        await kernel.unmounted.wait()
        assert {point.parent.name for point in kernel.mounts} == {"data", "own"}
        await volumes.release("a")
        assert [*kernel.mounts] == [by_hand]


async def test_a_refused_mount_fails_its_container_alone(tmp_path: Path) -> None:
    async with daemon(tmp_path, Kernel()) as volumes:
        refused = {"type": "nfs", "device": "nas:/refused"}
        with pytest.raises(FailedPrecondition, match=r"cannot mount nfs nas:/refused: Permission denied\. Allow"):
            await volumes.hold("a", volume(refused))
        await volumes.hold("b", volume(NFS))


@pytest.mark.parametrize("was_used", [True, False])
async def test_options_that_cannot_be_mounted_do_not_outlast_a_rollback(tmp_path: Path, was_used: bool) -> None:
    by_name = [types.Mount(type=types.VOLUME, source="data")]
    async with daemon(tmp_path, Kernel()) as volumes:
        if was_used:
            await volumes.hold("a", volume({}))
            (tmp_path / "volumes/data/_data").mkdir()
        for _ in range(2):
            with pytest.raises(FailedPrecondition, match="Permission denied"):
                await volumes.hold("b", volume({"type": "nfs", "device": "nas:/refused"}))
        assert bool(volumes.volumes_to_mount(by_name)) != was_used


async def test_an_unresponsive_server_blocks_only_its_volume_and_leaves_no_mount(tmp_path: Path) -> None:
    kernel = Kernel()
    async with daemon(tmp_path, kernel, seconds=0.05) as volumes:
        kernel.answers.clear()
        with pytest.raises(FailedPrecondition, match=r"nas:/data was not mounted within 0\.05 s"):
            await volumes.hold("a", volume(NFS))
        kernel.answers.set()
        await kernel.unmounted.wait()
        assert not kernel.mounts


async def test_data_in_a_directory_of_the_node_is_not_covered(tmp_path: Path) -> None:
    async with daemon(tmp_path, Kernel()) as volumes:
        directory = tmp_path / "volumes/data/_data"
        await volumes.hold("a", [types.Mount(type=types.VOLUME, source="data", volume=types.VolumeSpec(labels={}))])
        directory.mkdir()
        (directory / "file").touch()
        with pytest.raises(FailedPrecondition, match="already exists as a local volume that contains data"):
            await volumes.hold("b", volume(NFS))


async def test_a_plugin_volume_is_mounted_from_the_path_that_the_plugin_returns(tmp_path: Path) -> None:
    kernel = Kernel()
    mount = types.Mount(
        type=types.VOLUME, source="data", volume=types.VolumeSpec(driver="sshfs", options={"to": "nas"})
    )
    async with daemon(tmp_path, kernel) as volumes:
        with pytest.raises(
            FailedPrecondition, match=r"this node has no volume plugin sshfs: there is no .*/sshfs\.sock"
        ):
            await volumes.hold("a", [mount])
        with volume_plugin(tmp_path / "plugins/sshfs.sock") as plugin:
            await volumes.hold("a", [mount])
            assert [*kernel.mounts.values()] == [FileSystem("", "/mnt/data", recursive=True)]
            assert plugin.volumes == {"data": {"to": "nas"}}
            await volumes.release("a")
            assert not kernel.mounts
            assert plugin.asked == ["Get", "Create", "Mount", "Unmount"]
