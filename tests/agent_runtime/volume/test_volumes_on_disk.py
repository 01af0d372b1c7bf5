"""Volumes on the disk: removed while others list volumes and create containers with them, and after a power cut."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.node_volumes import NodeVolumes
from pyswarm.agent_runtime.volume.plugins import Plugins
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.common.clock import SYSTEM_CLOCK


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
    directories = Path.iterdir

    def then_one_goes(folder: Path) -> Iterator[Path]:
        found = list(directories(folder))
        (folder / "going").rename(folder / ".going")
        return iter(found)

    monkeypatch.setattr(Path, "iterdir", then_one_goes)

    assert [volume.name for volume in volumes.all()] == ["staying"]
