"""A cache of the addresses that the Engine has given to the containers of tasks.

An address exists only while its container runs, and the Engine reuses it at once for another container. The agent
learns of an exit late if dockerd was restarted, so an entry is trusted only briefly.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError

log = get_logger(__name__)

AddressLookup = Callable[[str], Awaitable[str]]
"""Returns a container's IPv4 address, "" if it has none. Raises SwarmError if the Engine does not answer."""

MAX_AGE_SECONDS = 2.0
FIRST_LOOKUP_SECONDS = 5.0
REFRESH_SECONDS = 0.25
"""After this long, the last known address is used: with `live-restore`, containers serve while dockerd is down."""


@dataclass
class _Entry:
    address: str = ""
    expires_at: float = 0.0
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class TaskAddresses:
    def __init__(self, lookup: AddressLookup, clock: Clock = SYSTEM_CLOCK) -> None:
        self._lookup = lookup
        self._clock = clock
        self._entries: dict[str, _Entry] = {}

    def add(self, task_id: str) -> None:
        self._entries.setdefault(task_id, _Entry())

    def remove(self, task_id: str) -> None:
        self._entries.pop(task_id, None)

    def invalidate(self, task_id: str) -> None:
        """Make the next `get` ask the Engine."""
        if (entry := self._entries.get(task_id)) is not None:
            entry.expires_at = 0.0

    async def get(self, task_id: str) -> str:
        """Return a task's address; "" if it has none, or if Docker Engine has never reported one."""
        if (entry := self._entries.get(task_id)) is None:
            return ""
        with suppress(TimeoutError):
            async with asyncio.timeout(REFRESH_SECONDS if entry.address else FIRST_LOOKUP_SECONDS), entry.lock:
                if not entry.address or self._clock.monotonic() >= entry.expires_at:
                    await self._refresh(task_id, entry)
        return entry.address

    async def _refresh(self, task_id: str, entry: _Entry) -> None:
        # Set this first, so that a hanging Engine delays only one connection per period.
        entry.expires_at = self._clock.monotonic() + MAX_AGE_SECONDS
        try:
            entry.address = await self._lookup(task_id)
        except SwarmError as error:
            log.debug("failed to look up a container's address", task=task_id, reason=error.message)
