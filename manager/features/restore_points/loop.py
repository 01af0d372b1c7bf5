"""The leader's loop for restore points: commit what decisions.py and expiry.py decide."""

import asyncio
from collections.abc import Callable
from typing import Final

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.core.leader.steps import commit
from pyswarm.manager.features.restore_points.decisions import due_decisions
from pyswarm.manager.features.restore_points.expiry import expire_points
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer

POLL_SECONDS: Final = 0.1
"""While a release works on data. Polling a few tasks and nodes costs less than watching all."""

EXPIRY_SECONDS: Final = 2.0

_KINDS: Final[tuple[Kind, ...]] = ("stack", "operation", "volume")


class RestorePointLoop:
    """Serves one term of leadership."""

    def __init__(self, store: Store, writer: Writer, clock: Clock, entropy: Entropy) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._entropy = entropy

    async def run(self, failures: LoopFailures) -> None:
        expiry_at = self._clock.monotonic()
        while True:
            snapshot = self._store.view
            decisions = list(due_decisions(snapshot, self._entropy.new_id))
            for kind, id, decide in decisions:
                with failures.isolate(kind, id):
                    await self._commit(decide)

            if self._clock.monotonic() >= expiry_at:
                expiry_at = self._clock.monotonic() + EXPIRY_SECONDS
                with failures.isolate(step="expiry"):
                    await self._commit(expire_points)

            idle_seconds = EXPIRY_SECONDS if snapshot.count("volume") else None
            timeout_seconds = POLL_SECONDS if decisions else idle_seconds
            await self._store.wait_for_change(snapshot.version, _KINDS, timeout_seconds=timeout_seconds)

    async def _commit(self, decide: Callable[..., Plan]) -> None:
        await asyncio.sleep(0)
        if decide(self._store.view, now=self._clock.now()).changes:
            async with self._writer.serialized():
                await commit(self._writer, lambda view: decide(view, now=self._clock.now()), subject="restore points")
