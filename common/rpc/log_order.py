"""Merge the log lines of several tasks into timestamp order, with bounded memory.

Every node sends its tasks' logs as fast as it reads them, so the lines of a replica's attempts arrive interleaved.
"""

import heapq
from collections.abc import AsyncIterator
from itertools import count
from math import inf

from pyswarm.common.rules.tasks.log_deduplication import with_chunks
from pyswarm.proto.v1.logs_pb2 import LogMessage

BUFFERED_BYTES_MAX = 32 * 1024 * 1024
_OVERHEAD_BYTES = 500
"""The memory overhead of a buffered message, in addition to its content."""


async def in_timestamp_order(
    messages: AsyncIterator[LogMessage], *, max_buffered_bytes: int = BUFFERED_BYTES_MAX
) -> AsyncIterator[LogMessage]:
    """Yield a finite stream in timestamp order. If the buffer overflows, its earliest lines are yielded early.

    The lines of one container keep their order, even if the clock was set back. Notes about missing logs come last.
    """
    heap: list[tuple[float, int, LogMessage]] = []
    latest: dict[tuple[str, str], float] = {}
    sequence, size = count(), 0
    async for batch in messages:
        for message in _split_by_timestamp(batch):
            source = message.task_id, message.container
            timestamp = inf if message.note else max(_timestamp(message), latest.get(source, 0.0))
            latest[source] = timestamp
            heapq.heappush(heap, (timestamp, next(sequence), message))
            size += _memory_bytes(message)
        while size > max_buffered_bytes:
            message = heapq.heappop(heap)[2]
            size -= _memory_bytes(message)
            yield message
    while heap:
        yield heapq.heappop(heap)[2]


def _split_by_timestamp(message: LogMessage) -> list[LogMessage]:
    return [with_chunks(message, [chunk]) for chunk in message.pieces] if len(message.pieces) > 1 else [message]


def _timestamp(message: LogMessage) -> float:
    return message.pieces[0].timestamp if message.pieces else message.timestamp


def _memory_bytes(message: LogMessage) -> int:
    return message.ByteSize() + _OVERHEAD_BYTES
