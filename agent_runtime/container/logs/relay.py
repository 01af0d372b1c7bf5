"""Relay a container's lines to an external log collector: syslog, journald, GELF or fluentd. Nothing is stored locally.

In blocking mode, Docker's default, reading pauses while the collector does not accept lines, and eventually the
container blocks. In non-blocking mode, lines wait in a bounded buffer, and those that do not fit are dropped and
counted. If the collector is unreachable, lines are dropped too and it is retried after a second; if the settings allow
it to be absent, they wait instead.
"""

import asyncio
import os
from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

from pyswarm.agent_runtime.container.logs.format import Line, LineSplitter, LogChunk
from pyswarm.agent_runtime.container.logs.taps import Taps
from pyswarm.common.log import get_logger
from pyswarm.common.specs.log_settings import LogSettings

log = get_logger(__name__)

FLUSH_SECONDS = 3.0
"""How long buffered lines are still sent after the container has exited or the daemon is stopping."""
REOPEN_SECONDS = 1.0
"""Delay between attempts to reconnect to the collector."""
_READ_BYTES = 64 * 1024
_BLOCKING_BUFFER_BYTES = 256 * 1024
_MAX_BATCH_LINES = 256
_LINE_OVERHEAD_BYTES = 64


class Sink(Protocol):
    """A connection to a log collector. Every method may raise OSError."""

    async def open(self) -> None: ...

    async def send(self, lines: Sequence[Line]) -> None:
        """Hand lines on, waiting until they are taken."""

    def close(self) -> None: ...


class Relay:
    """Where the output of one container goes (`output.Target`). `tasks` owns the sending and must outlive it."""

    def __init__(self, container_id: str, sink: Sink, settings: LogSettings, tasks: asyncio.TaskGroup) -> None:
        self._container_id = container_id
        self._sink = sink
        self._is_blocking = settings.is_blocking
        self._may_be_absent = settings.may_be_absent
        self._buffer_bytes = _BLOCKING_BUFFER_BYTES if settings.is_blocking else settings.buffer_bytes
        self._tasks = tasks
        self.taps = Taps()
        self._cutter = LineSplitter()
        self._lines: deque[Line] = deque()
        self._size = 0
        self._dropped = 0
        self._wakeup = asyncio.Event()
        self._ended = False
        self._resume: Callable[[], None] | None = None
        self._is_open = False
        self._try_again_at = 0.0
        self._flush_timeout: asyncio.Timeout | None = None
        self._task: asyncio.Task[None] | None = None

    async def open(self) -> None:
        """Connect to the collector before the container starts. Raises OSError, unless it may be absent."""
        try:
            await self._sink.open()
            self._is_open = True
        except OSError as error:
            if not self._may_be_absent:
                raise
            log.warning(
                "log collector is unreachable; buffering lines", container=self._container_id, reason=str(error)
            )

    def begin(self) -> None:
        """Start sending, unless that was done."""
        if self._task is None:
            self._task = self._tasks.create_task(self._run(), name=f"log-{self._container_id}")

    def take(self, pipe: int, stream: str, now: float) -> int:
        data = os.read(pipe, _READ_BYTES)
        self.append(data, stream, now)
        return len(data)

    def append(self, data: bytes, stream: str, now: float) -> None:
        self.taps.publish(stream, data)
        self._enqueue(self._cutter.cut(LogChunk(now, len(data), stream), data))

    def _enqueue(self, lines: Sequence[Line]) -> None:
        for line in (one for several in lines for one in several.each()):
            cost = len(line.data) + _LINE_OVERHEAD_BYTES
            if not self._is_blocking and self._lines and self._size + cost > self._buffer_bytes:
                self._drop(1, "the collector is too slow and the buffer is full")
                continue
            self._lines.append(line)
            self._size += cost
        self._wakeup.set()

    def _drop(self, count: int, reason: str) -> None:
        if not self._dropped:
            log.warning("dropping lines of a container's log", container=self._container_id, reason=reason)
        self._dropped += count

    def wants_more(self, resume: Callable[[], None]) -> bool:
        if not self._is_blocking or self._size < self._buffer_bytes:
            return True
        self._resume = resume
        return False

    def close(self) -> None:
        self._resume = None
        self.taps.close()
        self._enqueue(self._cutter.rest())
        self._ended = True
        self._wakeup.set()
        if self._flush_timeout is not None:
            self._flush_timeout.reschedule(asyncio.get_running_loop().time() + FLUSH_SECONDS)
        if self._task is None:  # it never began: there is nothing to send
            self._sink.close()

    async def _run(self) -> None:
        try:
            while not (self._ended and not self._lines):
                if not self._lines:
                    self._wakeup.clear()
                    await self._wakeup.wait()
                    continue
                try:
                    async with asyncio.timeout(FLUSH_SECONDS if self._ended else None) as self._flush_timeout:
                        await self._send([self._lines[at] for at in range(min(_MAX_BATCH_LINES, len(self._lines)))])
                except TimeoutError:
                    self._drop(len(self._lines), "timed out flushing the remaining lines")
                    return
                finally:
                    self._flush_timeout = None
        finally:
            self._sink.close()
            if self._dropped:
                log.warning(
                    "lines of a container's log were dropped", container=self._container_id, lines=self._dropped
                )

    async def _send(self, lines: list[Line]) -> None:
        now = asyncio.get_running_loop().time
        try:
            if not self._is_open:
                if now() < self._try_again_at:
                    raise ConnectionError("the collector is unreachable")
                await self._sink.open()
                self._is_open = True
            await self._sink.send(lines)
        except OSError as error:
            self._sink.close()
            self._is_open = False
            if self._may_be_absent:
                await asyncio.sleep(REOPEN_SECONDS)
                return
            if now() >= self._try_again_at:
                self._try_again_at = now() + REOPEN_SECONDS
            self._drop(len(lines), str(error))
        self._dequeue(len(lines))

    def _dequeue(self, count: int) -> None:
        for _ in range(count):
            line = self._lines.popleft()
            self._size -= len(line.data) + _LINE_OVERHEAD_BYTES
        if self._resume is not None and self._size < self._buffer_bytes // 2:
            resume, self._resume = self._resume, None
            resume()
