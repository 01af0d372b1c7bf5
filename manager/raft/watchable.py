"""A watchable value, used for the current leadership and member list.

Watchers see the newest value: a slow watcher skips intermediate values, but never misses the last. Used by the engine
and by the fake.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Generic, TypeVar

from pyswarm.manager.raft.port import Leadership

T = TypeVar("T")


class Watchable(Generic[T]):
    """Holds one value for many watchers, without a queue. Used from one event loop."""

    def __init__(self, initial: T) -> None:
        self._current = initial
        self._is_closed = False
        self._changed = asyncio.Event()

    @property
    def current(self) -> T:
        return self._current

    def publish(self, value: T) -> bool:
        """Set the current value; return whether it changed."""
        if value == self._current:
            return False
        self._current = value
        self._wake()
        return True

    def close(self) -> None:
        """End all `watch` iterators."""
        self._is_closed = True
        self._wake()

    async def watch(self) -> AsyncIterator[T]:
        """Yield the current value at once, then each change, until `close`."""
        while True:
            yielded, changed = self._current, self._changed
            if self._is_closed:
                return
            yield yielded
            while self._current == yielded and not self._is_closed:
                await changed.wait()
                changed = self._changed

    def _wake(self) -> None:
        # Later waiters need a new event, because one that is set no longer blocks.
        self._changed.set()
        self._changed = asyncio.Event()


class WatchableLeadership(Watchable[Leadership]):
    """The current leadership."""
