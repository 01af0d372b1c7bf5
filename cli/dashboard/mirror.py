"""Keep one copy of the cluster's nodes and services up to date, for all tabs.

The watch only triggers reads. Each read asks for what has changed since the last one, so a lost event, a broken
watch or a new leader needs no special care. Periodic reads without events detect a lost quorum.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.monitoring.overview import get_overview
from pyswarm.cli.dashboard.change_signal import ChangeSignal
from pyswarm.cli.dashboard.cluster_state import ClusterState, updated
from pyswarm.cli.dashboard.records import Viewer
from pyswarm.common.backoff import Backoff
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import FailedPrecondition, Locked, NotLeader, PermissionDenied, Reason, SwarmError

POLL_SECONDS: Final = 2.0
RETRY_SECONDS: Final = 1.0
REFUSED_RETRY_SECONDS: Final = 60.0
DENIALS_MAX: Final = 3
"""The audit log records each denied call, so after this many only the user's reload of a page repeats it."""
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


def is_refusal(error: SwarmError) -> bool:
    """Whether the call will keep failing until someone grants a right or upgrades the managers."""
    return isinstance(error, PermissionDenied | FailedPrecondition) and not isinstance(error, NotLeader | Locked)


def is_denial(error: SwarmError) -> bool:
    """Whether the managers have refused the user, rather than a method that their next version will know."""
    return isinstance(error, PermissionDenied) and error.reason is not Reason.UNKNOWN_METHOD


class Mirror:
    """A local copy of the cluster's nodes and services.

    `committed` is notified when the cluster has changed, and `on_change` is called when any attribute changes.
    """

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
        self._retries = ChangeSignal()
        self._identified_at = self._counted_at = float("-inf")

    async def run(self) -> None:
        """Follow the cluster until cancelled. Call `refresh` first."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch())
            events, refusals = self._events.count, 0
            while True:
                if not self.outage:
                    await self._events.wait(events, timeout_seconds=POLL_SECONDS)
                events, started = self._events.count, SYSTEM_CLOCK.monotonic()
                try:
                    await self.refresh()
                except SwarmError as error:
                    self.outage = error_text(error) + (" Then reload this page." if is_denial(error) else "")
                    self._on_change()
                    await self._wait_to_retry(error, refusals)
                    refusals += is_refusal(error)
                else:
                    refusals = 0
                    await asyncio.sleep(pause_after(SYSTEM_CLOCK.monotonic() - started))

    def retry(self) -> None:
        """Repeat the calls that the managers have denied."""
        self._retries.notify()

    async def refresh(self) -> None:
        """Read what has changed. Raises SwarmError."""
        now, viewer, warnings = SYSTEM_CLOCK.monotonic(), self.viewer, self.warnings
        if self.outage or now - self._identified_at >= IDENTIFY_SECONDS:
            viewer, warnings = await self._identify(), tuple((await self._client.info()).warnings)
            self._identified_at = now
        # The cluster may have been restored from a backup during an outage, so its versions cannot be compared.
        after_version = 0 if self.outage or viewer != self.viewer else self.state.version
        all_counts = now - self._counted_at >= RECOUNT_SECONDS and self.state.changes_with_time
        response = await get_overview(self._client.channel, after_version=after_version, all_counts=all_counts)
        if all_counts or response.is_complete:
            self._counted_at = now

        state = updated(self.state, response)
        previous = (self.state, self.viewer, self.warnings, self.outage)
        self.state, self.viewer, self.warnings, self.outage = state, viewer, warnings, ""
        self.read_at = SYSTEM_CLOCK.now()
        if previous[-1]:
            self.retry()  # the watch may have been denied too
        if previous != (self.state, self.viewer, self.warnings, self.outage):
            self.committed.notify()
            self._on_change()

    async def _watch(self) -> None:
        refusals = 0
        while True:
            failure: SwarmError | None = None
            try:
                async for _ in self._client.watch(kinds=("node", "service", "task")):
                    refusals = 0
                    self._events.notify()
            except SwarmError as error:
                log.debug("the watch ended; reconnecting", error=error.message)
                failure = error
            # The managers end a user's streams when the role or scope changes.
            self._identified_at = float("-inf")
            self._events.notify()
            if failure is None:
                await asyncio.sleep(RETRY_SECONDS)
            else:
                await self._wait_to_retry(failure, refusals)
                refusals += is_refusal(failure)

    async def _wait_to_retry(self, error: SwarmError, earlier_refusals: int) -> None:
        """The first refusals are retried soon, because the user's role may just have changed."""
        if is_denial(error) and earlier_refusals + 1 >= DENIALS_MAX:
            await self._retries.wait(self._retries.count, timeout_seconds=None)
            return
        backoff = Backoff(RETRY_SECONDS, REFUSED_RETRY_SECONDS)
        await asyncio.sleep(backoff.delay_seconds(earlier_refusals if is_refusal(error) else 0, 1))
