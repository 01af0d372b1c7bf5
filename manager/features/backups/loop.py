"""Back up the cluster's state to every target, while this manager leads. operations/backup_targets.py decides when."""

import asyncio
import math
from contextlib import suppress
from typing import Final

from pyswarm.common.clock import RECHECK_SECONDS, Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.store import Overrun, Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import NotLeader, Unavailable
from pyswarm.proto.model.volumes import BackupTarget

log = get_logger(__name__)

RETRY_SECONDS: Final = 5.0
TAKEOVER_DELAY_SECONDS: Final = 30.0
"""A new leader makes a backup after this delay, because it cannot know which changes the last backup lacks."""

_TARGETS: Final[tuple[Kind, ...]] = ("target",)
_KINDS: Final[tuple[Kind, ...]] = (
    "target",
    "volume",
    "home",
    "service",
    "secret",
    "config",
    "network",
    "user",
    "destination",
    "cluster",
)


async def back_up_cluster(store: Store, writer: Writer, clock: Clock) -> None:
    """Run until cancelled. Without a target, it only waits for one."""
    while True:
        try:
            snapshot, commits = store.view_and_watch(_TARGETS)
            with commits:
                if not snapshot.count("target"):
                    await commits.next_batch()
            await _follow(store, writer, clock)
        except Overrun:
            continue
        except (NotLeader, Unavailable, Conflict) as error:
            log.warning("failed to record a cluster backup; retrying", reason=error.message)
            await asyncio.sleep(RETRY_SECONDS)


async def _follow(store: Store, writer: Writer, clock: Clock) -> None:
    """Make backups as they become due. Returns when the last target is removed."""
    from pyswarm.manager.features.backups.cluster_backup_writer import back_up_to
    from pyswarm.manager.features.backups.targets import backup_delay_seconds, cluster_backup_due_at

    snapshot, commits = store.view_and_watch(_KINDS)
    # When a backup is requested for each target, on the monotonic clock.
    requested = {target.id: clock.monotonic() + TAKEOVER_DELAY_SECONDS for target in snapshot.all(BackupTarget)}

    def seconds_until_due(target: BackupTarget) -> float:
        now = clock.now()
        requested_at = now + requested.get(target.id, math.inf) - clock.monotonic()
        return cluster_backup_due_at(target, requested_at=requested_at, now=now) - now

    with commits:
        while store.view.count("target"):
            active = [target for target in store.view.all(BackupTarget) if not target.is_paused]
            target = min(active, key=seconds_until_due, default=None)
            wait_seconds = math.inf if target is None else seconds_until_due(target)
            if target is not None and wait_seconds <= 0:
                requested.pop(target.id, None)
                await back_up_to(target, store, writer, clock)
                if not commits.waiting:
                    continue
            with suppress(TimeoutError):
                async with asyncio.timeout(min(max(wait_seconds, 0), RECHECK_SECONDS)):
                    batch = await commits.next_batch()
                due = clock.monotonic() + backup_delay_seconds(event for commit in batch for event in commit.events)
                requested = {
                    item.id: min(requested.get(item.id, math.inf), due) for item in store.view.all(BackupTarget)
                }
