"""Back up the cluster's state to every target, while this manager leads. operations/backup_targets.py decides when."""

import asyncio
import math
from contextlib import suppress
from typing import Final

from pyswarm.common.clock import RECHECK_SECONDS, Clock
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.features.backups.cluster_backup_writer import back_up_to
from pyswarm.manager.features.backups.image_saver import ImageSaver
from pyswarm.manager.features.backups.targets import backup_delay_seconds, cluster_backup_due_at
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.volumes import BackupTarget

RETRY_SECONDS: Final = 60.0
"""How long a target waits after an unexpected error. A backup that merely fails is retried as targets.py decides."""

TAKEOVER_DELAY_SECONDS: Final = 30.0
"""A new leader makes a backup after this delay, because it cannot know which changes the last backup lacks."""

_KINDS: Final[tuple[Kind, ...]] = (
    "target",
    "volume",
    "home",
    "location",
    "service",
    "secret",
    "config",
    "network",
    "user",
    "destination",
    "cluster",
)


async def back_up_cluster(
    store: Store, writer: Writer, clock: Clock, images: ImageSaver, failures: LoopFailures
) -> None:
    """Run until cancelled. Without a target, it only waits for one."""
    while True:
        while not (snapshot := store.view).count("target"):
            await store.wait_for_change(snapshot.version, ["target"])
        await _follow(store, writer, clock, images, failures)


async def _follow(store: Store, writer: Writer, clock: Clock, images: ImageSaver, failures: LoopFailures) -> None:
    """Make backups as they become due. Returns when the last target is removed."""
    snapshot, commits = store.view_and_watch(_KINDS)
    # When a backup is requested for each target, on the monotonic clock.
    requested = {target.id: clock.monotonic() + TAKEOVER_DELAY_SECONDS for target in snapshot.all(BackupTarget)}

    retry_at: dict[str, float] = {}

    def seconds_until_due(target: BackupTarget) -> float:
        now, monotonic = clock.now(), clock.monotonic()
        with failures.isolate("target", target.id, step="schedule"):
            requested_at = now + requested.get(target.id, math.inf) - monotonic
            due_at = cluster_backup_due_at(target, requested_at=requested_at, now=now)
            return max(due_at - now, retry_at.get(target.id, -math.inf) - monotonic)
        return RETRY_SECONDS

    with commits:
        while store.view.count("target"):
            active = [target for target in store.view.all(BackupTarget) if not target.is_paused]
            target = min(active, key=seconds_until_due, default=None)
            wait_seconds = math.inf if target is None else seconds_until_due(target)
            if target is not None and wait_seconds <= 0:
                retry_at[target.id] = clock.monotonic() + RETRY_SECONDS
                with failures.isolate("target", target.id):
                    await back_up_to(target, store, writer, clock, images)
                    del retry_at[target.id]
                    requested.pop(target.id, None)
                if not commits.waiting:
                    continue
            with suppress(TimeoutError):
                async with asyncio.timeout(min(max(wait_seconds, 0), RECHECK_SECONDS)):
                    batch = await commits.next_batch()
                due = clock.monotonic() + backup_delay_seconds(event for commit in batch for event in commit.events)
                requested = {
                    item.id: min(requested.get(item.id, math.inf), due) for item in store.view.all(BackupTarget)
                }
