"""Read the logs of a stack, a service or a task for one tab, and send them in batches."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import lru_cache
from typing import Final

from pyswarm.cli.dashboard.backend import Backend
from pyswarm.cli.dashboard.log_lines import ShownLine, hit_segments, segments_of
from pyswarm.cli.dashboard.messages import LogUpdate, ReadLogs
from pyswarm.cli.dashboard.mirror import error_text
from pyswarm.cli.library.logs import LogGap, LogLine, LogOrigin, LogQuery, read_log_lines
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import FailedPrecondition, SwarmError, Unavailable

LINES_MAX: Final = 5000
"""A page keeps the newest lines, and offers those before them. So more than this are not sent in one batch."""
TASKS_MAX: Final = 500
BATCH_SECONDS: Final = 0.25
_GAPS_MAX: Final = 20
_RETRY_SECONDS: Final = 2.0


class LogReader:
    def __init__(self, backend: Backend, request: ReadLogs, send: Callable[[LogUpdate], Awaitable[None]]) -> None:
        self._backend = backend
        self._request = request
        self._send = send
        self._lines: deque[LogLine] = deque(maxlen=LINES_MAX)
        self._gaps: deque[str] = deque(maxlen=_GAPS_MAX)
        self._is_due = asyncio.Event()
        """There are lines to send, or the logs have ended."""

    async def run(self) -> None:
        """Send the logs until they end or cannot be read. Retries while the managers are unavailable."""
        id = self._request.id
        while True:
            try:
                await self._read()
            except SwarmError as error:
                await self._send(LogUpdate(id, status=error_text(error)))
                if not isinstance(error, Unavailable):
                    return
                await asyncio.sleep(_RETRY_SECONDS)
            else:
                await self._send(LogUpdate(id, status="Not live." if self._request.until else "The logs have ended."))
                return

    async def _read(self) -> None:
        entries, has_ended = read_log_lines(self._backend.client, self._query()), asyncio.Event()
        failure: SwarmError | None = None
        async with asyncio.TaskGroup() as group:
            group.create_task(self._send_batches(has_ended))
            try:
                async for entry in entries:
                    if isinstance(entry, LogGap):
                        self._gaps.append(escape_line(entry.message))
                    else:
                        self._lines.append(entry)
                        self._is_due.set()
            except SwarmError as error:
                failure = error  # raised outside the group, which would wrap it
            has_ended.set()
            self._is_due.set()
        if failure is not None:
            raise failure

    def _query(self) -> LogQuery:
        request = self._request
        kind, _, name = request.target.partition(":")
        rows = self._backend.mirror.state.services.values()
        tasks = sum(row.running for row in rows if name == (row.service.stack if kind == "stack" else row.service.id))
        if tasks > TASKS_MAX and not request.text:
            raise FailedPrecondition(
                f"The logs of more than {TASKS_MAX} tasks are not shown together", remedy="Search, or open one task."
            )
        context = request.context if request.text else 0
        return LogQuery(
            name="" if kind == "stack" else name,
            stack=name if kind == "stack" else "",
            text=request.text,
            ignore_case=bool(request.text),
            context=context,
            until=request.until,
            tail=self._tail,
            follow=not request.until,
        )

    @property
    def _tail(self) -> int:
        """How many lines, or hits with the lines around them, fill a page."""
        return LINES_MAX // (2 * self._request.context + 1) if self._request.text else LINES_MAX

    async def _send_batches(self, has_ended: asyncio.Event) -> None:
        """Send lines at once after a pause, and otherwise once per `BATCH_SECONDS`."""
        is_first, is_last = True, False
        while not is_last:
            await _wait_for_batch(self._is_due)
            self._is_due.clear()
            is_last = has_ended.is_set()
            lines, gaps = list(map(self._shown, self._lines)), list(self._gaps)
            self._lines.clear()
            self._gaps.clear()
            if lines or gaps or (is_first and not is_last):
                await self._send(LogUpdate(self._request.id, lines, gaps, restart=is_first, tail=self._tail))
                is_first = False
            if lines:
                await _wait_for_batch(has_ended)

    def _shown(self, line: LogLine) -> ShownLine:
        text, stream = self._request.text, "stderr" if line.stream == "stderr" else "stdout"
        if text and not line.is_context:
            return ShownLine(line.timestamp, _origin(line.origin), f"{stream} hit", hit_segments(line.data, text))
        classes = f"{stream} context" if line.is_context else stream
        return ShownLine(line.timestamp, _origin(line.origin), classes, segments_of(line.data))


async def _wait_for_batch(event: asyncio.Event) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(BATCH_SECONDS):
            await event.wait()


@lru_cache(TASKS_MAX)
def _origin(origin: LogOrigin) -> str:
    name = origin.task_name if origin.slot else origin.service_name
    container = f"/{origin.container}" if origin.container else ""
    return escape_line(f"{name or origin.task_id[:12]}{container}@{origin.node_name}")
