"""Move a root rotation through its phases while this manager leads. ca/rotation.py decides."""

import asyncio
from contextlib import suppress
from functools import partial

from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.manager.core.ca.rotation import advance, is_phase_complete
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Overrun, Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import NotLeader, Unavailable

log = get_logger(__name__)

POLL_SECONDS = 0.25
"""The polling interval during a rotation. Checking all nodes after each node's report would be quadratic."""


async def drive_root_rotation(store: Store, writer: Writer, entropy: Entropy) -> None:
    """Run until cancelled. Without a rotation it wakes only when the cluster object changes."""
    while True:
        await _wait_for_rotation(store)
        await asyncio.sleep(POLL_SECONDS)
        if not is_phase_complete(store.view):
            continue
        decide = partial(advance, worker_secret=entropy.bytes(16), manager_secret=entropy.bytes(16))
        try:
            _, plan = await writer.update(decide)
        except (NotLeader, Unavailable, Conflict) as error:
            log.warning("failed to advance the root rotation; retrying", reason=error.message)
            continue
        if plan.changes:
            log.info("decided", subject="root CA", changes=len(plan.changes), why=plan.why)


async def _wait_for_rotation(store: Store) -> None:
    while not _is_rotating(store.view):
        snapshot, commits = store.view_and_watch(["cluster"])
        with commits, suppress(Overrun):
            if not _is_rotating(snapshot):
                await anext(commits)


def _is_rotating(snapshot: Snapshot) -> bool:
    return snapshot.cluster is not None and snapshot.cluster.root_ca.rotation is not None
