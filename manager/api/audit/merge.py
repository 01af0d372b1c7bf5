"""Select a log's records, and merge the logs of several managers into one stream.

Every manager has a copy of the replicated log, but may lack parts of it. The copies are merged by number, which drops
duplicates and shows what no copy has. The result is merged with the managers' local logs by time. One item of each
stream is held at a time.
"""

import asyncio
import heapq
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import NamedTuple, TypeVar

from pyswarm.manager.api.audit.files import Line
from pyswarm.proto.v1.audit_pb2 import AuditFilter, AuditSpan

T = TypeVar("T")


class Gap(NamedTuple):
    """Missing records, and the times of those around them (0 if there is no earlier one)."""

    first: int
    last: int
    first_at: float
    last_at: float

    def concerns(self, audit_filter: AuditFilter) -> bool:
        return self.last_at >= audit_filter.since and (not audit_filter.until or self.first_at <= audit_filter.until)


def select_spans(lines: Iterable[Line], audit_filter: AuditFilter) -> list[AuditSpan]:
    """Return one span for each matching record, and a placeholder span for each run of records that do not match."""
    since, until, user = audit_filter.since, audit_filter.until or float("inf"), audit_filter.user
    spans: list[AuditSpan] = []
    skipped: AuditSpan | None = None
    for record, line in lines:
        number, at = record.number, record.time.timestamp()
        if since <= at <= until and user in ("", record.user, record.user_id):
            spans.append(AuditSpan(first=number, last=number, first_at=at, last_at=at, record=line.rstrip(b"\n")))
            skipped = None
        elif skipped is not None and skipped.last + 1 == number:
            skipped.last, skipped.last_at = number, at
        else:
            skipped = AuditSpan(first=number, last=number, first_at=at, last_at=at)
            spans.append(skipped)
    return spans


async def merge_copies(copies: Sequence[AsyncIterator[AuditSpan]], *, after: int) -> AsyncIterator[AuditSpan | Gap]:
    """Yield each record after this number once, in order, and a gap wherever no copy has the next one."""
    last_number, last_at = after, 0.0
    # An empty span sorts after a record with the same number, because the record's time dates a gap more precisely.
    async for _, span in merge_sorted(copies, key=lambda span: span.first + 0.5 * (span.last < span.first)):
        if span.last <= last_number:
            continue
        if span.first > last_number + 1:
            yield Gap(last_number + 1, span.first - 1, last_at, span.first_at)
        if span.first <= span.last:
            yield span
            last_at = span.last_at
        last_number = span.last


async def merge_sorted(
    streams: Sequence[AsyncIterator[T]], *, key: Callable[[T], float]
) -> AsyncIterator[tuple[int, T]]:
    """Yield the items of all streams, each with its stream's position, always taking the lowest next one."""
    # Read the first items concurrently, so that unreachable managers time out together.
    async with asyncio.TaskGroup() as group:
        firsts = [group.create_task(_next(stream)) for stream in streams]
    heap = [(key(item), index, item) for index, task in enumerate(firsts) if (item := task.result()) is not None]
    heapq.heapify(heap)
    while heap:
        _, index, item = heap[0]
        yield index, item
        if (next_item := await anext(streams[index], None)) is None:
            heapq.heappop(heap)
        else:
            heapq.heapreplace(heap, (key(next_item), index, next_item))


async def _next(stream: AsyncIterator[T]) -> T | None:
    return await anext(stream, None)
