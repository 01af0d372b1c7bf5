"""The clients attached to one run of a restartable container, from before its start to its exit.

Clients miss no output: while one of them lags, reading from the container pauses, and it blocks as on any full pipe. A
disconnected client blocks nothing.
"""

import asyncio
import os
from collections import deque
from collections.abc import Callable

from pyswarm.agent_runtime.container.logs.output import Target
from pyswarm.agent_runtime.container.record import Ending
from pyswarm.proto.log import get_logger
from pyswarm.proto.v1 import runtime_pb2 as pb

log = get_logger(__name__)

MOST_BEHIND_BYTES = 1024 * 1024
_READ_BYTES = 256 * 1024
_PIECE_COST_BYTES = 128
"""Memory overhead per queued chunk, which may be as small as one byte."""


class Audience:
    """`begun` is set once the container has started or this run has failed to; `outcome` is set when the run ends."""

    def __init__(self) -> None:
        self.begun = asyncio.Event()
        self.has_ended = False
        self.pid = 0
        self.outcome: Ending | None = None
        self.size: pb.TerminalSize | None = None
        """The terminal size that a client requested before the start."""
        self.stdin: int | None = None
        """The write end of a stdin that can be closed."""
        self._input_has_ended = False
        self._seats: set[Seat] = set()
        self._resume: Callable[[], None] | None = None

    @property
    def is_empty(self) -> bool:
        return not self._seats

    def seat(self) -> "Seat":
        """Subscribe to all output from now on; the caller must `unsubscribe`."""
        seat = Seat(self)
        self._seats.add(seat)
        return seat

    def leave(self, seat: "Seat") -> None:
        self._seats.discard(seat)
        self.go_on()

    def tell(self, stream: str, data: bytes) -> None:
        for seat in self._seats:
            seat.put(stream, data)

    def wants_more(self, when_it_does: Callable[[], None]) -> bool:
        if all(seat.behind_bytes < MOST_BEHIND_BYTES for seat in self._seats):
            return True
        self._resume = when_it_does
        return False

    def go_on(self) -> None:
        """Resume reading from the container if all clients have caught up."""
        if self._resume is not None and all(seat.behind_bytes < MOST_BEHIND_BYTES // 2 for seat in self._seats):
            resume, self._resume = self._resume, None
            resume()

    def open_input(self) -> int:
        """Return the container's end of a stdin that can be closed; the caller closes it.

        It is an anonymous pipe, because opening /dev/stdin would block forever on a FIFO whose writer has gone.
        """
        theirs, self.stdin = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(self.stdin, False)
        if self._input_has_ended:
            self.end_input()
        return theirs

    def end_input(self) -> None:
        self._input_has_ended = True
        if self.stdin is not None:
            os.close(self.stdin)
            self.stdin = None

    def begin(self, pid: int) -> None:
        self.pid = pid
        self.begun.set()

    def end(self, outcome: Ending | None) -> None:
        """End all subscriptions. No outcome means that the container was removed or the daemon is stopping."""
        self.outcome, self.has_ended, self._resume = outcome, True, None
        self.end_input()
        self.begun.set()
        for seat in self._seats:
            seat.news.set()


class Seat:
    """The output that one attached client has not read yet."""

    def __init__(self, audience: Audience) -> None:
        self._audience = audience
        self._waiting: deque[tuple[str, bytes]] = deque()
        self.behind_bytes = 0
        self.news = asyncio.Event()

    def put(self, stream: str, data: bytes) -> None:
        self._waiting.append((stream, data))
        self.behind_bytes += len(data) + _PIECE_COST_BYTES
        self.news.set()

    async def next(self) -> tuple[str, bytes] | None:
        """Return the next (stream, data), merging small queued chunks; None at the end."""
        while not self._waiting:
            if self._audience.has_ended:
                return None
            self.news.clear()
            await self.news.wait()
        stream, parts, size = self._waiting[0][0], [], 0
        while self._waiting and self._waiting[0][0] == stream and size < _READ_BYTES:
            parts.append(self._waiting.popleft()[1])
            size += len(parts[-1])
        self.behind_bytes -= size + len(parts) * _PIECE_COST_BYTES
        self._audience.go_on()
        return stream, b"".join(parts)


class Overheard:
    """An `output.Target` that copies everything written to `target` to the attached clients."""

    def __init__(self, target: Target, audience: Audience) -> None:
        self._target = target
        self._audience = audience
        self._is_failing = False

    def take(self, pipe: int, stream: str, now: float) -> int:
        if self._audience.is_empty:
            return self._target.take(pipe, stream, now)
        data = os.read(pipe, _READ_BYTES)
        self.append(data, stream, now)
        return len(data)

    def append(self, data: bytes, stream: str, now: float) -> None:
        self._audience.tell(stream, data)
        try:
            self._target.append(data, stream, now)
            self._is_failing = False
        except OSError as error:
            # Attached clients still get the output when the disk is full.
            if not self._is_failing:
                log.error("leaving a container's output out of its log", error=error)
            self._is_failing = True

    def wants_more(self, when_it_does: Callable[[], None]) -> bool:
        return self._target.wants_more(when_it_does) and self._audience.wants_more(when_it_does)

    def close(self) -> None:
        self._target.close()
