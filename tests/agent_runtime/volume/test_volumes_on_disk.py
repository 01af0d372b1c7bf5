"""Volumes on the disk: removed while others list volumes and create containers with them, and after a power cut."""

import asyncio
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.node_volumes import NodeVolumes
from pyswarm.agent_runtime.volume.plugins import Plugins
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1.runtime_pb2 import CreateVolumeRequest


@pytest.fixture
def volumes(tmp_path: Path) -> Volumes:
    volumes = Volumes(tmp_path / "volumes", lambda: 0.0)
    volumes.prepare()
    return volumes


async def test_a_container_that_comes_during_a_removal_has_a_volume_that_stays(volumes: Volumes) -> None:
    host: Any = None
    async with asyncio.TaskGroup() as tasks:
        node = NodeVolumes(volumes, Plugins(""), Inventory(SYSTEM_CLOCK), host)
        volumes.create("data", {"made": "first"})
        threads_are_free = threading.Event()
        with ThreadPoolExecutor(1) as only_thread:
            asyncio.get_running_loop().set_default_executor(only_thread)
            only_thread.submit(threads_are_free.wait)
            removing = tasks.create_task(node.remove("data"))
            await asyncio.sleep(0)  # it has seen that no container has the volume
            volumes.create("data", {"made": "second"})
            threads_are_free.set()
            await removing

    assert [volume.labels for volume in volumes.all()] == [{"made": "second"}]


def test_a_volume_whose_record_was_lost_in_a_power_cut_still_exists(volumes: Volumes) -> None:
    volumes.create("data", {"made": "before"})
    record = volumes.directory("data").with_name("volume.json")
    record.write_bytes(b"")
    assert [volume.name for volume in volumes.all()] == ["data"]
    assert volumes.create("data", {}).created_at == record.stat().st_mtime


def test_a_volume_that_goes_while_all_are_listed_is_left_out(volumes: Volumes, monkeypatch: pytest.MonkeyPatch) -> None:
    volumes.create("going", {})
    volumes.create("staying", {})
    listdir = os.listdir

    def then_one_goes(folder: Path) -> list[str]:
        names = listdir(folder)
        (folder / "going").rename(folder / ".going")
        return names

    with monkeypatch.context() as patch:
        patch.setattr(os, "listdir", then_one_goes)
        assert [volume.name for volume in volumes.all()] == ["staying"]


def test_a_vanished_directory_has_no_volumes_and_is_created_again(volumes: Volumes) -> None:
    volumes.create("lost", {})
    shutil.rmtree(volumes.root)
    assert volumes.all() == []
    volumes.create("new", {})
    assert ([volume.name for volume in volumes.all()], volumes.root.stat().st_mode & 0o777) == (["new"], 0o711)


def test_a_restored_copy_becomes_a_volume_although_the_directory_has_vanished(volumes: Volumes) -> None:
    volumes.create("data", {})
    volumes.move_out("data", copy := volumes.root.with_name("copy"))
    volumes.root.rmdir()
    volumes.move_in(copy, "data")
    assert [volume.name for volume in volumes.all()] == ["data"]


async def test_an_unreadable_disk_and_a_link_to_an_unmounted_one_are_named(volumes: Volumes) -> None:
    host: Any = None
    node = NodeVolumes(volumes, Plugins(""), Inventory(SYSTEM_CLOCK), host)
    (volumes.root / "data/volume.json").mkdir(parents=True)
    with pytest.raises(FailedPrecondition, match="failed to list the volumes"):
        await node.all()
    shutil.rmtree(volumes.root)
    volumes.root.symlink_to("unmounted")
    with pytest.raises(FailedPrecondition, match="failed to create volume data"):
        await node.create(CreateVolumeRequest(name="data"))
    assert not volumes.root.with_name("unmounted").exists()
