"""Store watches: each commit is delivered once, in order and without gaps, or the watch fails with `Overrun`.

A subscription has a bounded queue. The store never waits for a slow watcher: its queue is dropped and it gets
`Overrun`. fanout.py routes commits to subscriptions, and store.py lets watchers resume. Commits may be delivered from
another thread (consensus may apply in one); the watcher must stay on the event loop that it subscribed from.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.errors import Unavailable

QUEUE_LIMIT: Final = 4096
"""The maximum number of commits queued for one watcher."""

QUEUED_EVENTS_MAX: Final = 262_144
"""The maximum number of events queued for one watcher, across all commits."""


class Commit(Struct, frozen=True):
    """One applied entry: its events that match the watch, and the snapshot after it."""

    version: int
    events: tuple[Event, ...]
    snapshot: Snapshot
    applied_at: float = 0.0
    """Local apply time, in seconds since the epoch. For display only, because the journal is replayed at each start."""


class Overrun(Unavailable):
    """The watcher missed commits: it must take a new snapshot and watch from there."""

    remedy = "Read the current state again and watch from there."


class Restored(Overrun):
    """The whole state was replaced by a snapshot from the leader, so there are no individual commits to deliver."""


class Subscription:
    """A stream of commits. Iterate with `async for`, and close it with `with` or `async with`."""

    def __init__(self, *, after: int, limit: int, on_close: Callable[["Subscription"], None]) -> None:
        """`after` is the version that the watcher already has; commits up to it are skipped."""
        self._after = after
        self._limit = limit
        self._on_close = on_close
        # Two counters, each with a single writer, because the store may deliver from another thread.
        self._delivered_events = 0
        self._taken_events = 0
        self._queue: deque[Commit] = deque()
        self._error: Overrun | None = None
        self._is_closed = False
        self._woken = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()

    @property
    def waiting(self) -> int:
        """How many commits are queued."""
        return len(self._queue)

    def __aiter__(self) -> "Subscription":
        return self

    async def __anext__(self) -> Commit:
        """Return the next commit; raise `Overrun` (or `Restored`) when there is a gap before it."""
        while (commit := self._take()) is None:
            if self._is_closed:
                raise StopAsyncIteration
            await self._wait()
        return commit

    async def next_batch(self) -> tuple[Commit, ...]:
        """Wait for a commit and return all queued ones (none only when closed). May raise `Overrun`."""
        batch: list[Commit] = []
        while not batch and not self._is_closed:
            await self._wait()
            while (commit := self._take()) is not None:
                batch.append(commit)
        return tuple(batch)

    def close(self) -> None:
        """Stop watching, which ends any pending iteration. Idempotent."""
        if not self._is_closed:
            self._is_closed = True
            self._queue.clear()
            self._wake()
            self._on_close(self)

    def __enter__(self) -> "Subscription":
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    async def __aenter__(self) -> "Subscription":
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self.close()

    def deliver(self, commit: Commit) -> bool:
        """Queue a commit; return False if the subscription should be dropped. Called only by the store."""
        if self._is_closed or self._error is not None:
            return False
        if commit.version <= self._after:
            return True
        waiting = len(self._queue)
        events = self._delivered_events - self._taken_events + len(commit.events)
        if waiting >= self._limit or (waiting and events > QUEUED_EVENTS_MAX):
            behind = f"{waiting} commits ({events} events)"
            self.fail(Overrun(f"a store watcher fell {behind} behind at version {commit.version}"))
            return False
        self._delivered_events += len(commit.events)
        self._queue.append(commit)
        self._wake()
        return True

    def fail(self, error: Overrun) -> None:
        """Drop the queue and raise `error` to the watcher. Called only by the store."""
        self._error = error
        self._queue.clear()
        self._wake()

    def _take(self) -> Commit | None:
        """Return the oldest queued commit, or None. A failure in another thread may empty the queue at any time."""
        try:
            commit = self._queue.popleft()
        except IndexError:
            return None
        self._taken_events += len(commit.events)
        return commit

    async def _wait(self) -> None:
        """Return when a commit is queued or the subscription is closed; raise when there is a gap."""
        while not self._queue and not self._is_closed:
            if self._error is not None:
                raise self._error
            self._woken.clear()
            # Check again after clearing: another thread may have delivered a commit in between.
            if not (self._queue or self._is_closed or self._error is not None):
                await self._woken.wait()

    def _wake(self) -> None:
        if threading.get_ident() == self._thread:
            self._woken.set()
        elif not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._woken.set)
