"""Back up the cluster's state to every target, while this manager leads. targets.py decides when."""

import asyncio
import math
from contextlib import suppress
from typing import Final

from pyswarm.common.clock import RECHECK_SECONDS, Clock
from pyswarm.common.concurrency.dedicated_task import unwrapping_task_group
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.features.backups.cluster_backup_writer import back_up_to
from pyswarm.manager.features.backups.image_saver import ImageSaver
from pyswarm.manager.features.backups.targets import backup_delay_seconds, cluster_backup_due_at
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.watch import Overrun
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.volumes import BackupTarget

RETRY_SECONDS: Final = 60.0
"""How long a target waits after an unexpected error. A backup that merely fails is retried as targets.py decides."""

TAKEOVER_DELAY_SECONDS: Final = 30.0
"""A new leader makes a backup after this delay, because it cannot know which changes the last backup lacks."""

_KINDS: Final[tuple[Kind, ...]] = (
    "target",
    "volume",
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
    """Run until cancelled. Each target has its own task, so that a long upload to one does not delay the others."""
    followed: set[str] = set()

    async def follow(name: str) -> None:
        while store.view.find(BackupTarget, name) is not None:
            with suppress(Overrun):  # changes were missed during a long backup: continue as a new leader would
                await _follow(name, store, writer, clock, images, failures)
        followed.remove(name)

    async with unwrapping_task_group() as group:
        while True:
            snapshot = store.view
            for target in snapshot.all(BackupTarget):
                if target.id not in followed:
                    followed.add(target.id)
                    group.create_task(follow(target.id), name=f"back-up-to-{target.id}")
            await store.wait_for_change(snapshot.version, ["target"])


async def _follow(
    name: str, store: Store, writer: Writer, clock: Clock, images: ImageSaver, failures: LoopFailures
) -> None:
    """Make backups to one target as they become due. Returns when the target is removed."""
    _, commits = store.view_and_watch(_KINDS)
    # Both are on the monotonic clock.
    requested_at, retry_at = clock.monotonic() + TAKEOVER_DELAY_SECONDS, -math.inf

    def seconds_until_due(target: BackupTarget) -> float:
        if target.is_paused:
            return math.inf
        now, monotonic = clock.now(), clock.monotonic()
        with failures.isolate("target", name, step="schedule"):
            due_at = cluster_backup_due_at(target, requested_at=now + requested_at - monotonic, now=now)
            return max(due_at - now, retry_at - monotonic)
        return RETRY_SECONDS

    with commits:
        while (target := store.view.find(BackupTarget, name)) is not None:
            wait_seconds = seconds_until_due(target)
            if wait_seconds <= 0:
                retry_at = clock.monotonic() + RETRY_SECONDS
                with failures.isolate("target", name):
                    await back_up_to(target, store, writer, clock, images)
                    requested_at, retry_at = math.inf, -math.inf
                if not commits.waiting:
                    continue

            with suppress(TimeoutError):
                async with asyncio.timeout(min(max(wait_seconds, 0), RECHECK_SECONDS)):
                    batch = await commits.next_batch()
                delay_seconds = backup_delay_seconds(event for commit in batch for event in commit.events)
                requested_at = min(requested_at, clock.monotonic() + delay_seconds)
