"""Wake sessions at a limited rate, first come first served.

A node is queued at most once. However many changes there are, the cost is bounded by the rate, and each node is woken
within the time that the queue takes to drain.
"""

import asyncio
from collections.abc import Callable, Set
from itertools import islice
from typing import Final

TICK_SECONDS: Final = 0.1
"""Nodes are woken in batches at this interval. A late tick is not made up for, so a busy leader slows down."""

SLOWDOWN_MAX: Final = 2
"""How much slower than its rate the queue is assumed to drain at worst."""


class WakeQueue:
    def __init__(self, wake: Callable[[str], None], *, per_second: float) -> None:
        self._wake = wake
        self._per_second = per_second
        self._queued: dict[str, None] = {}
        self._timer: asyncio.TimerHandle | None = None

    def add(self, node_ids: Set[str]) -> None:
        """Queue these nodes. A node that is already queued keeps its place."""
        self._queued |= dict.fromkeys(sorted(self._not_queued(node_ids)))
        if self._timer is None:
            self._tick()

    def seconds_max(self, node_ids: Set[str]) -> float:
        """Return how long it may take to wake these nodes if they are added now."""
        return SLOWDOWN_MAX * (len(self._queued) + len(self._not_queued(node_ids))) / self._per_second

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _not_queued(self, node_ids: Set[str]) -> set[str]:
        return set(node_ids).difference(self._queued)

    def _tick(self) -> None:
        batch = list(islice(self._queued, max(1, round(self._per_second * TICK_SECONDS))))
        for node_id in batch:
            del self._queued[node_id]
            self._wake(node_id)
        self._timer = asyncio.get_running_loop().call_later(TICK_SECONDS, self._tick) if batch else None
