"""The clients attached to one run of a restartable container, from before its start to its exit.

Clients miss no output: while one of them lags, reading from the container pauses, and it blocks as on any full pipe. A
disconnected client blocks nothing.
"""

import asyncio
import os
from collections import deque
from collections.abc import Callable

from pyswarm.agent_runtime.container.logs.output import Target
from pyswarm.agent_runtime.container.record import ContainerOutcome
from pyswarm.common.log import get_logger
from pyswarm.proto.v1 import runtime_pb2 as pb

log = get_logger(__name__)

MAX_BACKLOG_BYTES = 1024 * 1024
_READ_BYTES = 256 * 1024
_CHUNK_OVERHEAD_BYTES = 128
"""Memory overhead per queued chunk, which may be as small as one byte."""


class AttachedClients:
    """The clients of one run. `start_attempted` is set once the start succeeds or fails, and `outcome` at exit."""

    def __init__(self) -> None:
        self.start_attempted = asyncio.Event()
        self.has_ended = False
        self.pid = 0
        self.outcome: ContainerOutcome | None = None
        self.size: pb.TerminalSize | None = None
        """The terminal size that a client requested before the start."""
        self.stdin: int | None = None
        """The write end of a stdin that can be closed."""
        self._input_has_ended = False
        self._subscriptions: set[OutputSubscription] = set()
        self._resume: Callable[[], None] | None = None

    @property
    def is_empty(self) -> bool:
        return not self._subscriptions

    def subscribe(self) -> "OutputSubscription":
        """Subscribe to all output from now on; the caller must `unsubscribe`."""
        subscription = OutputSubscription(self)
        self._subscriptions.add(subscription)
        return subscription

    def unsubscribe(self, subscription: "OutputSubscription") -> None:
        self._subscriptions.discard(subscription)
        self.resume_if_caught_up()

    def publish(self, stream: str, data: bytes) -> None:
        for subscription in self._subscriptions:
            subscription.put(stream, data)

    def wants_more(self, resume: Callable[[], None]) -> bool:
        if all(subscription.backlog_bytes < MAX_BACKLOG_BYTES for subscription in self._subscriptions):
            return True
        self._resume = resume
        return False

    def resume_if_caught_up(self) -> None:
        if self._resume is not None and all(
            subscription.backlog_bytes < MAX_BACKLOG_BYTES // 2 for subscription in self._subscriptions
        ):
            resume, self._resume = self._resume, None
            resume()

    def open_input(self) -> int:
        """Return the container's end of a stdin that can be closed; the caller closes it.

        It is an anonymous pipe, because opening /dev/stdin would block forever on a FIFO whose writer has gone.
        """
        read_end, self.stdin = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(self.stdin, False)
        if self._input_has_ended:
            self.end_input()
        return read_end

    def end_input(self) -> None:
        self._input_has_ended = True
        if self.stdin is not None:
            os.close(self.stdin)
            self.stdin = None

    def begin(self, pid: int) -> None:
        self.pid = pid
        self.start_attempted.set()

    def end(self, outcome: ContainerOutcome | None) -> None:
        """End all subscriptions. No outcome means that the container was removed or the daemon is stopping."""
        self.outcome, self.has_ended, self._resume = outcome, True, None
        self.end_input()
        self.start_attempted.set()
        for subscription in self._subscriptions:
            subscription.wakeup.set()


class OutputSubscription:
    def __init__(self, clients: AttachedClients) -> None:
        self._clients = clients
        self._backlog: deque[tuple[str, bytes]] = deque()
        self.backlog_bytes = 0
        self.wakeup = asyncio.Event()

    def put(self, stream: str, data: bytes) -> None:
        self._backlog.append((stream, data))
        self.backlog_bytes += len(data) + _CHUNK_OVERHEAD_BYTES
        self.wakeup.set()

    async def next(self) -> tuple[str, bytes] | None:
        """Return the next (stream, data), merging small queued chunks; None at the end."""
        while not self._backlog:
            if self._clients.has_ended:
                return None
            self.wakeup.clear()
            await self.wakeup.wait()
        stream, parts, size = self._backlog[0][0], [], 0
        while self._backlog and self._backlog[0][0] == stream and size < _READ_BYTES:
            parts.append(self._backlog.popleft()[1])
            size += len(parts[-1])
        self.backlog_bytes -= size + len(parts) * _CHUNK_OVERHEAD_BYTES
        self._clients.resume_if_caught_up()
        return stream, b"".join(parts)


class TeeTarget:
    """An `output.Target` that copies everything written to `target` to the attached clients."""

    def __init__(self, target: Target, clients: AttachedClients) -> None:
        self._target = target
        self._clients = clients
        self._is_failing = False

    def take(self, pipe: int, stream: str, now: float) -> int:
        if self._clients.is_empty:
            return self._target.take(pipe, stream, now)
        data = os.read(pipe, _READ_BYTES)
        self.append(data, stream, now)
        return len(data)

    def append(self, data: bytes, stream: str, now: float) -> None:
        self._clients.publish(stream, data)
        try:
            self._target.append(data, stream, now)
            self._is_failing = False
        except OSError as error:
            # Attached clients still get the output when the disk is full.
            if not self._is_failing:
                log.error("failed to write a container's output to its log", error=error)
            self._is_failing = True

    def wants_more(self, resume: Callable[[], None]) -> bool:
        return self._target.wants_more(resume) and self._clients.wants_more(resume)

    def close(self) -> None:
        self._target.close()
