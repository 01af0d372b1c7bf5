"""Keep one copy of the cluster's nodes and services up to date, for all tabs.

The watch only says when to read. Each read asks for what has changed since the last one, so a lost event, a broken
watch or a new leader needs no special care. Reads also recur without events: that is how a lost quorum is noticed.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.overview import get_overview
from pyswarm.cli.dashboard.change_signal import ChangeSignal
from pyswarm.cli.dashboard.cluster_state import ClusterState, updated
from pyswarm.cli.dashboard.records import Viewer
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError

POLL_SECONDS: Final = 2.0
RETRY_SECONDS: Final = 1.0
IDENTIFY_SECONDS: Final = 10.0
"""How often the viewer's role and the cluster's warnings are read."""
RECOUNT_SECONDS: Final = 30.0
"""How often all tasks are counted while there are recent failures, which expire without an event."""

_MIN_PAUSE_SECONDS: Final = 0.1
_MAX_PAUSE_SECONDS: Final = 5.0
_PAUSE_PER_SECOND_SPENT: Final = 4

log = get_logger(__name__)


def pause_after(spent_seconds: float) -> float:
    """Return how long to wait before repeating a read, so that a slow or busy leader is asked less often."""
    return min(max(spent_seconds * _PAUSE_PER_SECOND_SPENT, _MIN_PAUSE_SECONDS), _MAX_PAUSE_SECONDS)


def error_text(error: SwarmError) -> str:
    """Return an error's cause and remedy as two sentences."""
    return f"{error.message.rstrip('.')}. {error.remedy}".strip()


class Mirror:
    """`committed` is notified when the cluster has changed, and `on_change` is called when any attribute has."""

    def __init__(
        self, client: ControlClient, identify: Callable[[], Awaitable[Viewer]], on_change: Callable[[], None]
    ) -> None:
        self.state = ClusterState()
        self.viewer = Viewer()
        self.warnings: tuple[str, ...] = ()
        self.outage = ""
        self.read_at = 0.0
        self.committed = ChangeSignal()
        self._client = client
        self._identify = identify
        self._on_change = on_change
        self._events = ChangeSignal()
        self._identified_at = self._counted_at = float("-inf")

    async def run(self) -> None:
        """Follow the cluster until cancelled. Call `refresh` first."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch())
            events = self._events.count
            while True:
                await self._events.wait(events, timeout_seconds=RETRY_SECONDS if self.outage else POLL_SECONDS)
                events, started = self._events.count, SYSTEM_CLOCK.monotonic()
                try:
                    await self.refresh()
                except SwarmError as error:
                    self.outage = error_text(error)
                    self._on_change()
                else:
                    await asyncio.sleep(pause_after(SYSTEM_CLOCK.monotonic() - started))

    async def refresh(self) -> None:
        """Read what has changed. Raises SwarmError."""
        now, viewer, warnings = SYSTEM_CLOCK.monotonic(), self.viewer, self.warnings
        if self.outage or now - self._identified_at >= IDENTIFY_SECONDS:
            viewer, warnings = await self._identify(), tuple((await self._client.info()).warnings)
            self._identified_at = now
        # After an outage the cluster may be a restored one, whose versions mean something else.
        after_version = 0 if self.outage or viewer != self.viewer else self.state.version
        all_counts = now - self._counted_at >= RECOUNT_SECONDS and self.state.has_failures
        response = await get_overview(self._client.channel, after_version=after_version, all_counts=all_counts)
        if all_counts or response.is_complete:
            self._counted_at = now

        before = (self.state, self.viewer, self.warnings, self.outage)
        self.state, self.viewer, self.warnings, self.outage = updated(self.state, response), viewer, warnings, ""
        self.read_at = SYSTEM_CLOCK.now()
        if before != (self.state, self.viewer, self.warnings, self.outage):
            self.committed.notify()
            self._on_change()

    async def _watch(self) -> None:
        while True:
            try:
                async for _ in self._client.watch(kinds=("node", "service", "task")):
                    self._events.notify()
            except SwarmError as error:
                log.debug("the watch ended; reconnecting", error=error.message)
            # The managers end a user's streams when the role or scope changes.
            self._identified_at = float("-inf")
            self._events.notify()
            await asyncio.sleep(RETRY_SECONDS)
