"""Merge the log lines of several tasks into timestamp order, with bounded memory.

Every node sends its tasks' logs as fast as it reads them, so the lines of a replica's attempts arrive interleaved.
"""

import heapq
from collections.abc import AsyncIterator
from itertools import count
from math import inf

from pyswarm.common.rules.tasks.log_deduplication import is_notice, with_chunks
from pyswarm.proto.v1.logs_pb2 import LogMessage

BUFFERED_BYTES_MAX = 32 * 1024 * 1024
_OVERHEAD_BYTES = 500
"""The memory overhead of a buffered message, in addition to its content."""


async def in_timestamp_order(
    messages: AsyncIterator[LogMessage], *, max_buffered_bytes: int = BUFFERED_BYTES_MAX
) -> AsyncIterator[LogMessage]:
    """Yield a stream in timestamp order. If the buffer overflows, its earliest lines are yielded early.

    The lines of one container keep their order, even if the clock was set back. Notes about missing logs come last.
    Lines wait for the end of the stream, or for a search to report that it has `reached` their time.
    """
    heap: list[tuple[float, int, LogMessage]] = []
    latest: dict[tuple[str, str], float] = {}
    sequence, size, reached = count(), 0, -inf
    async for batch in messages:
        if reached == inf or (is_notice(batch) and not batch.note and not batch.reached):
            yield batch
            continue
        reached = batch.reached or reached
        for message in () if batch.reached else _split_by_timestamp(batch):
            source = message.task_id, message.container
            timestamp = inf if message.note else max(_timestamp(message), latest.get(source, 0.0))
            latest[source] = timestamp
            heapq.heappush(heap, (timestamp, next(sequence), message))
            size += _memory_bytes(message)
        while heap and (size > max_buffered_bytes or heap[0][0] < reached or reached == inf):
            message = heapq.heappop(heap)[2]
            size -= _memory_bytes(message)
            yield message
        if reached == inf:
            yield batch
    while heap:
        yield heapq.heappop(heap)[2]


def _split_by_timestamp(message: LogMessage) -> list[LogMessage]:
    return [with_chunks(message, [chunk]) for chunk in message.pieces] if len(message.pieces) > 1 else [message]


def _timestamp(message: LogMessage) -> float:
    return message.pieces[0].timestamp if message.pieces else message.timestamp


def _memory_bytes(message: LogMessage) -> int:
    return message.ByteSize() + _OVERHEAD_BYTES
