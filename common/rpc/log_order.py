"""Merge the log lines of several tasks into timestamp order, with bounded memory.

Every node sends its tasks' logs as fast as it reads them, so the lines of a replica's attempts arrive interleaved.
"""

import heapq
from bisect import bisect_left
from collections.abc import AsyncIterator
from itertools import accumulate, count
from math import inf
from typing import NamedTuple

from pyswarm.common.rules.tasks.log_deduplication import is_notice, with_chunks
from pyswarm.proto.v1.logs_pb2 import LogMessage

BUFFERED_BYTES_MAX = 32 * 1024 * 1024
_OVERHEAD_BYTES = 500
"""The memory overhead of a buffered message, in addition to its content."""
_CHUNK_OVERHEAD_BYTES = 100


async def in_timestamp_order(
    messages: AsyncIterator[LogMessage], *, max_buffered_bytes: int = BUFFERED_BYTES_MAX
) -> AsyncIterator[LogMessage]:
    """Yield a stream in timestamp order. If the buffer overflows, its earliest lines are yielded early.

    The lines of one container keep their order, even if the clock was set back. Notes about missing logs come last.
    Lines wait for the end of the stream, or for a search to report that it has `reached` their time.
    """
    buffer, reached = _Buffer(), -inf
    async for message in messages:
        if reached == inf or (is_notice(message) and not message.note and not message.reached):
            yield message
            continue

        if message.reached:
            reached = message.reached
        else:
            buffer.add(message)
        while buffer.size_bytes > max_buffered_bytes:
            yield buffer.take()
        while buffer and (reached == inf or buffer.earliest < reached):
            yield buffer.take(before=reached)
        if reached == inf:
            yield message
    while buffer:
        yield buffer.take()


class _Pending(NamedTuple):
    """The chunks of a message from `start` on. `times` are those by which each of its chunks is sorted."""

    time: float
    sequence: int
    start: int
    times: list[float]
    message: LogMessage
    size_bytes: int


class _Buffer:
    """Splits a message only where another's lines come in between: a log may have a chunk for every line."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._heap: list[_Pending] = []
        self._latest: dict[tuple[str, str], float] = {}
        self._sequence = count()

    def __bool__(self) -> bool:
        return bool(self._heap)

    @property
    def earliest(self) -> float:
        return self._heap[0].time

    def add(self, message: LogMessage) -> None:
        source = message.task_id, message.container
        timestamps = [inf] if message.note else [chunk.timestamp for chunk in message.pieces] or [message.timestamp]
        times = list(accumulate(timestamps, max, initial=self._latest.get(source, 0.0)))[1:]
        self._latest[source] = times[-1]

        size_bytes = message.ByteSize() + _OVERHEAD_BYTES + _CHUNK_OVERHEAD_BYTES * len(message.pieces)
        heapq.heappush(self._heap, _Pending(times[0], next(self._sequence), 0, times, message, size_bytes))
        self.size_bytes += size_bytes

    def take(self, *, before: float = inf) -> LogMessage:
        """Remove the earliest chunk, and those of its message that are earlier than `before` and all others."""
        first = heapq.heappop(self._heap)
        limit = min(before, self.earliest) if self._heap else before
        end = bisect_left(first.times, limit, first.start + 1)
        if end < len(first.times):
            heapq.heappush(self._heap, first._replace(time=first.times[end], start=end))
        else:
            self.size_bytes -= first.size_bytes

        is_whole = end - first.start == len(first.times)
        return first.message if is_whole else with_chunks(first.message, first.message.pieces[first.start : end])
