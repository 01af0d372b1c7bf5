"""Taps: copy a container's output to attached clients when its log driver stores nothing locally.

Each client has a bounded buffer and misses what does not fit, so a slow client never blocks the container.
"""

import asyncio
from collections import deque
from typing import Protocol

MAX_BUFFERED_BYTES = 1024 * 1024


class Listener(Protocol):
    """Receives a container's output from the time it is created."""

    async def next(self) -> tuple[str, bytes] | None:
        """Return the next (stream, data), or None at the end."""

    def close(self) -> None: ...


class Taps:
    def __init__(self) -> None:
        self._open: set[Tap] = set()
        self._is_closed = False

    def publish(self, stream: str, data: bytes) -> None:
        for tap in self._open:
            tap.put(stream, data)

    def close(self) -> None:
        self._is_closed = True
        for tap in self._open:
            tap.end()

    def listen(self) -> "Tap":
        """Return a new listener. The caller must close it."""
        tap = Tap(self._open)
        if self._is_closed:
            tap.end()
        return tap


class Tap:
    """A `Listener` for output that is not stored. It is a member of `open_taps` until it is closed."""

    def __init__(self, open_taps: "set[Tap]") -> None:
        self._open_taps = open_taps
        self._buffer: deque[tuple[str, bytes]] = deque()
        self._size = 0
        self._has_ended = False
        self._wakeup = asyncio.Event()
        open_taps.add(self)

    def put(self, stream: str, data: bytes) -> None:
        if self._size + len(data) <= MAX_BUFFERED_BYTES:
            self._buffer.append((stream, data))
            self._size += len(data)
            self._wakeup.set()

    def end(self) -> None:
        self._has_ended = True
        self._wakeup.set()

    async def next(self) -> tuple[str, bytes] | None:
        while not self._buffer:
            if self._has_ended:
                return None
            self._wakeup.clear()
            await self._wakeup.wait()
        stream, data = self._buffer.popleft()
        self._size -= len(data)
        return stream, data

    def close(self) -> None:
        self._open_taps.discard(self)
