"""The image GC monitor records image use, across daemon restarts, and frees space when the disk is too full."""

import asyncio
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import entry, layer_tar, make_image

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.disk import collector as monitor
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.proto.paths import NodePaths

WEB = make_image(layer_tar(entry("web", b"web")))
ANY_DISK = 1
"""A threshold that every disk exceeds."""


@dataclass
class OffsetClock:
    hours: float

    def now(self) -> float:
        return time.time() + 3600 * self.hours

    monotonic = now


async def test_an_image_is_collected_an_hour_after_its_last_use_by_any_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    paths, clock = NodePaths(tmp_path), OffsetClock(24)
    store, inventory = ImageStore(paths.runtime), Inventory(clock)
    async with faulty_registry(WEB) as registry:
        await store.pull(registry.reference, lambda _: None)
        inventory.recently_used_images.add(WEB.id)
        await monitor.ImageGcMonitor(paths, store, inventory, ANY_DISK, clock).check()

        store = ImageStore(paths.runtime)
        successor = monitor.ImageGcMonitor(paths, store, inventory, ANY_DISK, clock)
        await successor.check()
        assert (await successor.forecast()).stays == {WEB.id: "used within the last hour"}

        clock.hours += 2
        has_gone = asyncio.Event()
        monkeypatch.setattr(inventory.events, "emit_for", lambda *_: has_gone.set())
        monkeypatch.setattr(monitor, "CHECK_INTERVAL_SECONDS", 0)
        async with asyncio.TaskGroup() as tasks, asyncio.timeout(30):
            keeping = tasks.create_task(successor.run())
            await has_gone.wait()
            keeping.cancel()

    assert await store.images() == []
