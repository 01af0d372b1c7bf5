"""Answer a query: read this manager's logs and those of the others, and merge them into responses with warnings."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, aclosing
from typing import Final, NamedTuple

from pyswarm.common.values.human import iso_time
from pyswarm.manager.api.audit.merge import Gap, merge_copies, merge_sorted
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import audit_pb2 as pb

ANSWER_SECONDS: Final = 3.0
"""How long a manager may take to send the next part of a log."""

RESPONSE_BYTES: Final = 64 * 1024

_REPLICATED: Final = "audit"
_LOCAL_LOGS: Final = ("local", "anonymous")


class LogSource(NamedTuple):
    """A manager's logs. A `raft_id` is never reused, so the numbers of its local logs only grow."""

    raft_id: str
    name: str
    read: Callable[[pb.ReadAuditLogRequest], AsyncGenerator[pb.ReadAuditLogResponse, None]]


class _NumberedLog(NamedTuple):
    """One numbered log, and the managers that have a copy of it."""

    cursor_key: str
    log: str
    sources: Sequence[LogSource]


class AuditQuery:
    """One `ListRecords` call. Each warning is sent once, however many passes the call makes."""

    def __init__(self, request: pb.ListAuditRecordsRequest) -> None:
        self._filter = request.filter
        self._cursor = dict(request.cursor)
        self._response = pb.ListAuditRecordsResponse()
        self._warned: set[str] = set()
        self._warned_before: set[str] = set()

    def warn(self, warning: str, *, subject: str = "") -> None:
        """Add a warning to the next response, unless this pass or the previous one had one on the same subject."""
        subject = subject or warning
        if subject not in self._warned and subject not in self._warned_before:
            self._response.warnings.append(warning)
        self._warned.add(subject)

    async def read_new(self, sources: Sequence[LogSource]) -> AsyncGenerator[pb.ListAuditRecordsResponse, None]:
        """Make one pass over what the logs hold after the cursor. Yields at least one response."""
        numbered_logs = [_NumberedLog(_REPLICATED, _REPLICATED, sources)]
        numbered_logs += [
            _NumberedLog(f"{source.raft_id}/{log}", log, [source]) for source in sources for log in _LOCAL_LOGS
        ]
        size = 0
        async with AsyncExitStack() as stack:
            streams = [self._open(numbered_log, stack) for numbered_log in numbered_logs]
            async for index, item in merge_sorted(streams, key=lambda item: item.first_at):
                numbered_log = numbered_logs[index]
                if isinstance(item, Gap):
                    if item.concerns(self._filter):
                        self.warn(_gap_warning(item, numbered_log), subject=f"{numbered_log.cursor_key} {item.first}")
                    continue
                self._cursor[numbered_log.cursor_key] = item.last
                if record := item.record:
                    self._response.records.append(record)
                    size += len(record)
                if size >= RESPONSE_BYTES:
                    size = 0
                    yield self._take_response()
        self._warned_before, self._warned = self._warned, set()
        yield self._take_response()

    def _take_response(self) -> pb.ListAuditRecordsResponse:
        response, self._response = self._response, pb.ListAuditRecordsResponse()
        response.cursor.update(self._cursor)
        return response

    def _open(self, numbered_log: _NumberedLog, stack: AsyncExitStack) -> AsyncIterator[pb.AuditSpan | Gap]:
        after = self._cursor.get(numbered_log.cursor_key, 0)
        request = pb.ReadAuditLogRequest(log=numbered_log.log, after=after, filter=self._filter)
        copies = [self._spans(source, request) for source in numbered_log.sources]
        for copy in copies:
            stack.push_async_callback(copy.aclose)
        return merge_copies(copies, after=after)

    async def _spans(self, source: LogSource, request: pb.ReadAuditLogRequest) -> AsyncGenerator[pb.AuditSpan, None]:
        """Yield the spans of one manager's log. If the manager fails, warn and end."""
        try:
            async with aclosing(source.read(request)) as responses:
                while True:
                    async with asyncio.timeout(ANSWER_SECONDS):
                        response = await anext(responses, None)
                    if response is None:
                        return
                    if response.write_error:
                        self.warn(f"manager {source.name} {response.write_error}. Its newest records are not shown.")
                    for span in response.spans:
                        yield span
        except TimeoutError:
            cause = f"no answer within {ANSWER_SECONDS:g} s"
        except SwarmError as error:
            cause = error.message
        self.warn(
            f"cannot read the audit log of manager {source.name}, so the requests that it refused are missing: {cause}",
            subject=source.raft_id,
        )


def _gap_warning(gap: Gap, numbered: _NumberedLog) -> str:
    numbers = f"record {gap.first}" if gap.first == gap.last else f"records {gap.first} to {gap.last}"
    when = f"between {iso_time(gap.first_at)} and" if gap.first_at else "before"
    if numbered.log == _REPLICATED:
        return f"no reachable manager has {numbers}, made {when} {iso_time(gap.last_at)}"
    return (
        f"{numbered.log}.log of manager {numbered.sources[0].name} lacks {numbers}, made {when} {iso_time(gap.last_at)}"
    )
