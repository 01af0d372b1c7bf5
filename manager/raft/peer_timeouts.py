"""Timeouts for connecting to a peer, which do not count the time in which this member was stalled.

A TLS handshake takes several iterations of the event loop. With a fixed timeout, a member that is starved of CPU would
abort handshakes that its peer has answered, and each retry would add to its load. Only local stalls, which step.py
detects, extend a timeout: a slow or silent peer does not. No state outlives a wait, so the next one starts with the
normal timeout. The guard discounts stalls from Raft's own timers.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

EXTENSION_SECONDS_MAX: Final = 30.0
"""The most that stalls add to one timeout. The total must stay below asyncio's 60 s for a TLS handshake."""


class PeerTimeouts:
    def __init__(self) -> None:
        self._running: dict[asyncio.Timeout, tuple[float, float]] = {}
        """Each timeout's normal length, and the latest deadline that stalls can give it."""

    @asynccontextmanager
    async def timeout(self, seconds: float) -> AsyncIterator[None]:
        """Like `asyncio.timeout`, but extended by the stalls that are reported meanwhile."""
        latest = asyncio.get_running_loop().time() + seconds + EXTENSION_SECONDS_MAX
        async with asyncio.timeout(seconds) as timeout:
            self._running[timeout] = (seconds, latest)
            try:
                yield
            finally:
                del self._running[timeout]

    def discount_stall(self, stalled_seconds: float) -> None:
        """Exclude the last `stalled_seconds` from all running timeouts."""
        now = asyncio.get_running_loop().time()
        for timeout, (seconds, latest) in self._running.items():
            deadline = timeout.when()
            assert deadline is not None
            # `now + seconds`: the stall may have begun before the timeout did.
            extended = min(deadline + stalled_seconds, now + seconds, latest)
            if extended > deadline and not timeout.expired():
                timeout.reschedule(extended)
