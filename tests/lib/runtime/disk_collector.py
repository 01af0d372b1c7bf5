"""A disk collector over a store in a folder, without a daemon."""

from collections.abc import Callable
from pathlib import Path

from pyswarm.agent_runtime.builder.cache import BuildCache
from pyswarm.agent_runtime.builder.directories import BuildDirectories
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.disk.collector import DiskCollector
from pyswarm.agent_runtime.disk.images import NodeImages
from pyswarm.agent_runtime.disk.policy import DiskUsage
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.volume.kept.store import KeptFiles
from pyswarm.common.clock import Clock


def collector_of(
    store: ImageStore,
    folder: Path,
    inventory: Inventory,
    measure: Callable[[], DiskUsage],
    clock: Clock,
    mark_percent: int = 85,
) -> DiskCollector:
    """The agent's list of images is `kept.json`, and the builder and kept files use `build` and `kept-files`."""
    return DiskCollector(
        NodeImages(store, inventory, folder / "kept.json", clock),
        BuildCache(store.writer, BuildDirectories(folder / "build", clock), clock),
        KeptFiles(folder / "kept-files", clock.now),
        measure=measure,
        mark_percent=mark_percent,
        clock=clock,
    )
