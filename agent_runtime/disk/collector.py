"""Image garbage collection trigger: monitor disk usage, and remove old images when it exceeds the threshold.

Below the threshold it only records which images are in use. Above it, `collector.py` removes images.
"""

import asyncio
import os

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.disk.images import ImageCollector
from pyswarm.agent_runtime.disk.policy import DiskUsage, bytes_to_free
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2 as pb

log = get_logger(__name__)

CHECK_INTERVAL_SECONDS = 60.0
"""Polled, because the kernel has no event for a disk that fills up."""


class ImageGcMonitor:
    def __init__(
        self, paths: NodePaths, store: ImageStore, inventory: Inventory, threshold_percent: int, clock: Clock
    ) -> None:
        self._paths = paths
        self._store = store
        self._inventory = inventory
        self._threshold_percent = threshold_percent
        self._clock = clock
        self._used_at: dict[str, float] = {}
        self._collector = ImageCollector(
            store,
            pinned_file=paths.kept_images_file,
            used_at=self._used_at,
            in_use=self._in_use,
            on_removed=lambda image: inventory.events.emit_for("image", "delete", image, {"name": image}),
            clock=clock,
        )

    async def run(self) -> None:
        """Check disk usage periodically until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_SECONDS)
            try:
                await self.check()
            except (SwarmError, OSError) as error:
                log.warning("image garbage collection failed", error=error)

    async def check(self) -> None:
        self._record_use()
        if bytes_to_free(disk := self._disk_usage(), self._threshold_percent):
            await self._collector.free_space(disk, self._threshold_percent)

    async def forecast(self) -> pb.ImageGcPlan:
        self._record_use()
        return await self._collector.forecast(self._disk_usage(), self._threshold_percent)

    def _record_use(self) -> None:
        catalogue, now, used = self._store.writer.catalogue, self._clock.now(), self._in_use()
        self._inventory.recently_used_images.clear()
        ids = {digest: catalogue.info(digest).summary.id for digest in catalogue.references.digests()}
        for removed_id in self._used_at.keys() - ids.values():
            del self._used_at[removed_id]
        self._used_at |= dict.fromkeys(used, now)
        catalogue.references.origins.used([digest for digest, image in ids.items() if image in used], now)

    def _in_use(self) -> set[str]:
        of_containers = {image_id for entry in self._inventory for image_id in entry.record.created.image_ids}
        return of_containers | self._inventory.recently_used_images

    def _disk_usage(self) -> DiskUsage:
        disk = os.statvfs(self._paths.runtime)
        return DiskUsage((disk.f_blocks - disk.f_bfree) * disk.f_frsize, disk.f_bavail * disk.f_frsize)
