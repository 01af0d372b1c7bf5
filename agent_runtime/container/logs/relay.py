"""Relay a container's lines to an external log collector, and copy its output to a local cache for `logs`.

In blocking mode, Docker's default, reading pauses while the collector does not accept lines, and eventually the
container blocks. In non-blocking mode, lines wait in a bounded buffer, and those that do not fit are dropped and
counted. If the collector is unreachable, lines are dropped too and it is retried after a second. For Splunk, and for
drivers in async mode, they wait in the bounded buffer instead, and the container does not block.
"""

import asyncio
import os
from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice
from math import inf
from typing import Protocol

from pyswarm.agent_runtime.container.logs.file import ContainerLog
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
_MAX_HTTP_BATCH_LINES = 1000
_MAX_BATCH_BYTES = 512 * 1024
"""A batch is encoded on the event loop, and older Splunk collectors refuse requests of more than 1,000,000 bytes."""
_LINE_OVERHEAD_BYTES = 64


class LinesRejectedError(OSError):
    """The collector refused these lines, and would refuse them again."""


class Sink(Protocol):
    """A connection to a log collector. Every method may raise OSError."""

    async def open(self) -> None: ...

    async def send(self, lines: Sequence[Line]) -> None:
        """Send lines, and wait until the collector accepts them."""

    def close(self) -> None: ...


class Relay:
    """An `output.Target` that relays one container's output. `tasks` owns the sender and must outlive it."""

    def __init__(
        self,
        container_id: str,
        sink: Sink,
        settings: LogSettings,
        tasks: asyncio.TaskGroup,
        cache: ContainerLog | None = None,
    ) -> None:
        self.cache = cache
        self._is_cache_failing = False
        self._container_id = container_id
        self._sink = sink
        self._is_blocking = settings.is_blocking
        self._connects_async = settings.connects_async
        self._retries_sends = settings.connects_async or settings.splunk is not None
        self._is_retrying = False
        self._buffer_bytes = (
            _BLOCKING_BUFFER_BYTES if self._is_blocking and not self._retries_sends else settings.buffer_bytes
        )
        self._batch_lines = _MAX_BATCH_LINES if settings.splunk is None else _MAX_HTTP_BATCH_LINES
        self._tasks = tasks
        self.taps = Taps()
        self._splitter = LineSplitter()
        self._lines: deque[Line] = deque()
        self._size = 0
        self._dropped = 0
        self._wakeup = asyncio.Event()
        self._ended = False
        self._resume: Callable[[], None] | None = None
        self._is_open = False
        self._retry_at = 0.0
        self._retry_deadline = inf
        self._flush_timeout: asyncio.Timeout | None = None
        self._task: asyncio.Task[None] | None = None

    async def open(self) -> None:
        """Connect to the collector before the container starts. Raises OSError, unless the driver is in async mode."""
        if self._is_open:
            return  # opened by an earlier start that then failed
        try:
            await self._sink.open()
            self._is_open = True
        except OSError as error:
            if not self._connects_async:
                raise
            log.warning(
                "log collector is unreachable; buffering lines", container=self._container_id, reason=str(error)
            )

    def begin(self) -> None:
        """Start sending, unless already started."""
        if self._task is None:
            self._task = self._tasks.create_task(self._run(), name=f"log-{self._container_id}")

    def take(self, pipe: int, stream: str, now: float) -> int:
        data = os.read(pipe, _READ_BYTES)
        self.append(data, stream, now)
        return len(data)

    def append(self, data: bytes, stream: str, now: float) -> None:
        self.taps.publish(stream, data)
        self._write_cache(data, stream, now)
        self._enqueue(self._splitter.cut(LogChunk(now, len(data), stream), data))

    def _write_cache(self, data: bytes, stream: str, now: float) -> None:
        if self.cache is None:
            return
        try:
            self.cache.append(data, stream, now)
            self._is_cache_failing = False
        except OSError as error:
            # The collector still gets the output when the disk is full.
            if not self._is_cache_failing:
                log.error("failed to write a container's log cache", container=self._container_id, error=error)
            self._is_cache_failing = True

    @property
    def _blocks_when_full(self) -> bool:
        return self._is_blocking and not self._is_retrying

    def _enqueue(self, lines: Sequence[Line]) -> None:
        for line in (single for joined in lines for single in joined.split_lines()):
            cost = len(line.data) + _LINE_OVERHEAD_BYTES
            if not self._blocks_when_full and self._lines and self._size + cost > self._buffer_bytes:
                self._drop(1, "the collector is slow or down, and the buffer is full")
                continue
            self._lines.append(line)
            self._size += cost
        self._wakeup.set()

    def _drop(self, count: int, reason: str) -> None:
        if not self._dropped:
            log.warning("dropping lines of a container's log", container=self._container_id, reason=reason)
        self._dropped += count

    def wants_more(self, resume: Callable[[], None]) -> bool:
        if not self._blocks_when_full or self._size < self._buffer_bytes:
            return True
        self._resume = resume
        return False

    def close(self) -> None:
        self._resume = None
        self.taps.close()
        if self.cache is not None:
            self.cache.close()
        self._enqueue(self._splitter.rest())
        self._ended = True
        self._retry_deadline = min(self._retry_deadline, asyncio.get_running_loop().time() + FLUSH_SECONDS)
        self._wakeup.set()
        if self._flush_timeout is not None:
            self._flush_timeout.reschedule(asyncio.get_running_loop().time() + FLUSH_SECONDS)
        if self._task is None:  # the sender never started, so there is nothing to send
            self._sink.close()

    async def _run(self) -> None:
        try:
            while self._lines or not self._ended:
                if not self._lines:
                    self._wakeup.clear()
                    await self._wakeup.wait()
                    continue
                try:
                    async with asyncio.timeout(FLUSH_SECONDS if self._ended else None) as self._flush_timeout:
                        await self._send(self._next_batch())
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

    def _next_batch(self) -> list[Line]:
        batch: list[Line] = []
        size = 0
        for line in islice(self._lines, self._batch_lines):
            size += len(line.data)
            if batch and size > _MAX_BATCH_BYTES:
                break
            batch.append(line)
        return batch

    async def _send(self, lines: list[Line]) -> None:
        now = asyncio.get_running_loop().time
        try:
            if not self._is_open:
                if now() < self._retry_at:
                    raise ConnectionError("the collector is unreachable")
                await self._sink.open()
                self._is_open = True
            await self._sink.send(lines)
        except LinesRejectedError as error:
            self._drop(len(lines), str(error))
        except OSError as error:
            self._sink.close()
            self._is_open = False
            if self._retries_sends and now() < self._retry_deadline:
                await self._wait_to_retry(error)
                return
            if now() >= self._retry_at:
                self._retry_at = now() + REOPEN_SECONDS
            self._drop(len(lines), str(error))
        self._is_retrying = False
        self._dequeue(len(lines))

    async def _wait_to_retry(self, error: OSError) -> None:
        if not self._is_retrying:
            log.warning("failed to send a container's log; retrying", container=self._container_id, reason=str(error))
        self._is_retrying = True
        self._resume_reading()
        await asyncio.sleep(REOPEN_SECONDS)

    def _dequeue(self, count: int) -> None:
        for _ in range(count):
            line = self._lines.popleft()
            self._size -= len(line.data) + _LINE_OVERHEAD_BYTES
        if self._size < self._buffer_bytes // 2:
            self._resume_reading()

    def _resume_reading(self) -> None:
        if self._resume is not None:
            resume, self._resume = self._resume, None
            resume()
