"""Move a root rotation through its phases while this manager leads. ca/rotation.py decides."""

import asyncio
from functools import partial

from pyswarm.common.entropy import Entropy
from pyswarm.manager.core.ca.rotation import advance, is_phase_complete
from pyswarm.manager.core.leader.steps import commit
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer

POLL_SECONDS = 0.25
"""The polling interval during a rotation. Checking all nodes after each node's report would be quadratic."""


async def drive_root_rotation(store: Store, writer: Writer, entropy: Entropy) -> None:
    """Run until cancelled. Without a rotation it wakes only when the cluster object changes."""
    while True:
        while not _is_rotating(snapshot := store.view):
            await store.wait_for_change(snapshot.version, ["cluster"])
        await asyncio.sleep(POLL_SECONDS)
        if is_phase_complete(store.view):
            decide = partial(advance, worker_secret=entropy.bytes(16), manager_secret=entropy.bytes(16))
            await commit(writer, decide, subject="root CA")


def _is_rotating(snapshot: Snapshot) -> bool:
    return snapshot.cluster is not None and snapshot.cluster.root_ca.rotation is not None
