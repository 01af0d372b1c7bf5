"""Search the logs that a request selects, oldest lines first, and report what is missing from them."""

import heapq
import os
from collections import deque
from collections.abc import AsyncGenerator, Generator, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic
from typing import Final, NamedTuple

from msgspec.structs import asdict

from pyswarm.agent_runtime.container.logs.archive import Eviction
from pyswarm.agent_runtime.container.logs.file import ContainerLog, numbers, time_range
from pyswarm.agent_runtime.container.logs.format import newlines
from pyswarm.agent_runtime.container.logs.reader import read_log
from pyswarm.agent_runtime.container.logs.retention import LogOwner
from pyswarm.agent_runtime.task_logs.scanner import LogScanner, Progress
from pyswarm.agent_runtime.threads import run_in
from pyswarm.common.log import get_logger
from pyswarm.common.rules.tasks.log_search import SEARCH_BEGUN, LineSelector
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.proto.v1.types_pb2 import LogLines

log = get_logger(__name__)

_THREADS: Final = ThreadPoolExecutor(1, "log-search")
"""Searches take turns in one thread, so that any number of them leaves time to start and stop containers."""
_TURN_SECONDS: Final = 0.05
_KEEPALIVE_SECONDS: Final = 1.0
"""The agent gives up a search that stays silent, and finding where a tail starts can take minutes."""
_MESSAGE_BYTES: Final = 1024 * 1024
_CHUNK_OVERHEAD_BYTES: Final = 64


class StoredLog(NamedTuple):
    """A log in the archive, or that of a container. The latter's times are unknown until they are measured."""

    owner: LogOwner
    archive_path: Path
    container_path: Path | None = None
    is_stored: bool = True
    """False if the container's log driver stores nothing on the node."""
    first_at: float = 0.0
    last_at: float = 0.0

    def directory(self) -> Path:
        if self.container_path is not None and os.path.exists(self.container_path):
            return self.container_path
        return self.archive_path

    def is_rotated(self) -> bool:
        return numbers(self.directory())[:1] > [1]


def source_of(owner: LogOwner) -> pb.LogSource:
    return pb.LogSource(**asdict(owner))


async def search_logs(
    logs: Sequence[StoredLog], evictions: Sequence[Eviction], request: pb.SearchLogsRequest
) -> AsyncGenerator[pb.LogMessage]:
    """Yield the messages of `NodeLogs.SearchLogs`."""
    selection, options = request.selection, pb.LogOptions()
    options.CopyFrom(request.options)
    candidates = [each for each in logs if _is_selected(each.owner, selection, options.container)]
    namesakes = {each.owner.service_id: each.owner for each in candidates if _is_namesake(each.owner, selection)}
    candidates = [each for each in candidates if each.owner.service_id not in namesakes]

    readable = await run_in(_THREADS, partial(_with_time_ranges, candidates))
    if options.tail > 0:
        sent_at = monotonic()
        async with aclosing(_tail_starts(readable, request.options)) as estimates:
            async for estimate in estimates:
                options.since = estimate
                if monotonic() > sent_at + _KEEPALIVE_SECONDS:
                    yield pb.LogMessage(reached=SEARCH_BEGUN)
                    sent_at = monotonic()
    readable = [each for each in readable if each.last_at >= options.since]

    # Whether a user may see a log must not depend on its content, so every log is announced.
    for each in candidates:
        yield pb.LogMessage(source=source_of(each.owner))
    is_tail_filled = options.tail == 0 or options.since > request.options.since
    for owner in () if is_tail_filled else namesakes.values():
        yield _gap(owner, pb.LogGap.NAMESAKE)
    for message in await run_in(_THREADS, lambda: [*_known_gaps(candidates, readable, evictions, selection, options)]):
        yield message

    in_range = [each for each in readable if each.first_at < (options.until or inf) and options.tail]
    with closing(_scan_in_order(in_range, options)) as scan:
        while messages := await run_in(_THREADS, partial(_take_turn, scan)):
            for message in messages:
                yield message


async def export_logs(logs: Sequence[StoredLog], evictions: Sequence[Eviction]) -> AsyncGenerator[pb.LogMessage]:
    """Yield the messages of `NodeLogs.ExportLogs`. The newest logs come first, in case the time runs out."""

    def steps() -> Generator[pb.LogMessage | float]:
        for eviction in evictions:
            yield _gap(eviction.owner, pb.LogGap.EVICTED, until=eviction.until)
        for each in sorted(_with_time_ranges(logs), key=lambda each: each.last_at, reverse=True):
            yield pb.LogMessage(source=source_of(each.owner))
            if each.is_rotated():
                yield _gap(each.owner, pb.LogGap.ROTATED)
            yield from _scan_in_order([each], pb.LogOptions())

    with closing(steps()) as scan:
        while messages := await run_in(_THREADS, partial(_take_turn, scan)):
            for message in (message for message in messages if not message.reached):
                yield message


def _is_selected(owner: LogOwner, selection: pb.LogSelection, container: str) -> bool:
    is_named = (
        owner.service_id in selection.service_ids
        or (bool(selection.service_name) and owner.service_name == selection.service_name)
        or (bool(selection.stack) and owner.stack == selection.stack)
        or owner.task_id.startswith(tuple(selection.task_ids))
    )
    # The container of a task without companions has no name. The managers have checked that it is meant.
    has_name = container in ("", owner.container) or (not owner.container and selection.includes_sole_containers)
    is_answered_elsewhere = bool(owner.node_id) and owner.node_id in selection.skipped_node_ids
    return is_named and has_name and selection.release in (0, owner.release) and not is_answered_elsewhere


def _is_namesake(owner: LogOwner, selection: pb.LogSelection) -> bool:
    return selection.skips_namesakes and owner.service_id not in selection.service_ids


def _with_time_ranges(logs: Iterable[StoredLog]) -> list[StoredLog]:
    """Return the logs that have output."""
    measured = []
    for each in logs:
        first_at, last_at = time_range(each.directory()) if each.container_path else (each.first_at, each.last_at)
        if first_at:
            measured.append(each._replace(first_at=first_at, last_at=last_at))
    return measured


def _known_gaps(
    candidates: Iterable[StoredLog],
    readable: Iterable[StoredLog],
    evictions: Iterable[Eviction],
    selection: pb.LogSelection,
    options: pb.LogOptions,
) -> Iterator[pb.LogMessage]:
    """Yield at most one gap of each kind for a service."""
    for owner in {each.owner.service_id: each.owner for each in candidates if not each.is_stored}.values():
        yield _gap(owner, pb.LogGap.NOT_STORED)

    rotated = {}
    for each in sorted(readable, key=lambda each: each.first_at):
        is_in_range = each.first_at > options.since and each.owner.task_created_at < (options.until or inf)
        if is_in_range and each.is_rotated():
            rotated[each.owner.service_id] = each
    for each in rotated.values():
        yield _gap(each.owner, pb.LogGap.ROTATED, until=each.first_at)

    # An eviction stands for all of its service's earlier logs, of any release.
    any_release = pb.LogSelection()
    any_release.CopyFrom(selection)
    any_release.release = 0
    for eviction in evictions:
        is_selected = _is_selected(eviction.owner, any_release, "") and not _is_namesake(eviction.owner, selection)
        if is_selected and eviction.until >= options.since:
            yield _gap(eviction.owner, pb.LogGap.EVICTED, until=eviction.until)


def _gap(owner: LogOwner, kind: "pb.LogGap.Kind.ValueType", *, until: float = 0.0) -> pb.LogMessage:
    return pb.LogMessage(source=source_of(owner), gap=pb.LogGap(kind=kind, until=until))


async def _tail_starts(logs: Iterable[StoredLog], options: pb.LogOptions) -> AsyncGenerator[float]:
    """Yield ever later times from which the logs have their last `tail` lines, or hits with the lines before them."""
    newest: list[float] = []  # a heap
    for each in sorted(logs, key=lambda each: each.last_at, reverse=True):
        is_complete = len(newest) == options.tail
        if each.last_at < (newest[0] if is_complete else options.since):
            break
        try:
            async with aclosing((_last_hits if options.text else _last_lines)(each, options)) as batches:
                async for starts in batches:
                    for start in starts:
                        (heapq.heappushpop if len(newest) == options.tail else heapq.heappush)(newest, start)
                    yield newest[0] if len(newest) == options.tail else options.since
        except OSError:
            continue  # the scan that follows reports it


async def _last_lines(stored: StoredLog, options: pb.LogOptions) -> AsyncGenerator[Iterable[float]]:
    files = ContainerLog(stored.directory(), max_file_bytes=0, max_files=1)
    async with aclosing(read_log(files, tail=options.tail, since=options.since, until=options.until)) as batches:
        async for lines in batches:
            yield [line.timestamp for line in lines for _ in range(line.lines)]


async def _last_hits(stored: StoredLog, options: pb.LogOptions) -> AsyncGenerator[Iterable[float]]:
    """Yield an empty batch after each turn, and then, for each of the last hits, the time of its first shown line."""
    starts: deque[float] = deque(maxlen=options.tail)
    recent: deque[float] = deque(maxlen=options.context + 1)

    def count(scan: Iterator[Progress]) -> bool:
        deadline = monotonic() + _TURN_SECONDS
        for progress in scan:
            for excerpt in progress.excerpts:
                for _ in range(min(newlines(excerpt.data) + 1, options.tail + options.context)):
                    recent.append(excerpt.timestamp)
                    if not excerpt.is_context:
                        starts.append(min(recent))
            if monotonic() > deadline:
                return True
        return False

    with closing(_scanner(stored, options).scan()) as scan:
        while await run_in(_THREADS, partial(count, scan)):
            yield ()
    yield starts


def _scanner(stored: StoredLog, options: pb.LogOptions) -> LogScanner:
    selector = LineSelector(options.text, ignore_case=options.ignore_case, context=options.context)
    return LogScanner(stored.directory, selector, since=options.since, until=options.until)


def _scan_in_order(logs: Sequence[StoredLog], options: pb.LogOptions) -> Generator[pb.LogMessage | float]:
    """Always continue with the log that is furthest behind, and yield that time after each step.

    A log is opened when its first line is due, so only those of containers that ran together are open at once.
    """
    scans = [_scan(each, options) for each in logs]
    queue = sorted((each.first_at, number) for number, each in enumerate(logs))
    try:
        while queue:
            reached, number = heapq.heappop(queue)
            yield reached
            if (step := next(scans[number], None)) is not None:
                yield from step[0]
                heapq.heappush(queue, (reached if step[1] == inf else max(reached, step[1]), number))
    finally:
        for scan in scans:
            scan.close()


def _scan(stored: StoredLog, options: pb.LogOptions) -> Generator[tuple[list[pb.LogMessage], float]]:
    """Yield the messages of each span, and the time that the scan has reached."""
    owner, scanner, reached = stored.owner, _scanner(stored, options), stored.first_at
    try:
        with closing(scanner.scan()) as scan:
            for progress in scan:
                reached = progress.reached
                yield _messages(owner, progress), reached
    except OSError as error:
        log.warning("failed to read a stored log", directory=stored.directory(), error=error)
        yield [_gap(owner, pb.LogGap.DAMAGED)], reached
        return

    if scanner.has_missed_files or not numbers(stored.directory()):
        yield [_gap(owner, pb.LogGap.CHANGED)], reached


def _messages(owner: LogOwner, progress: Progress) -> list[pb.LogMessage]:
    messages: list[pb.LogMessage] = []
    size = _MESSAGE_BYTES
    for timestamp, stream, data, is_context in progress.excerpts:
        if size >= _MESSAGE_BYTES:
            messages.append(pb.LogMessage(task_id=owner.task_id, container=owner.container, details=owner.details))
            size = 0
        messages[-1].pieces.append(LogLines(timestamp=timestamp, stream=stream, data=data, is_context=is_context))
        size += len(data) + _CHUNK_OVERHEAD_BYTES
    return messages


def _take_turn(scan: Iterator[pb.LogMessage | float]) -> list[pb.LogMessage]:
    """Scan for a moment. The last message says how far the search has come; there is none after its end."""
    messages: list[pb.LogMessage] = []
    deadline, size, reached = monotonic() + _TURN_SECONDS, 0, 0.0
    for step in scan:
        if isinstance(step, pb.LogMessage):
            messages.append(step)
            size += step.ByteSize()
            continue
        reached = step
        if size >= _MESSAGE_BYTES or monotonic() > deadline:
            break
    return [*messages, pb.LogMessage(reached=reached)] if reached else messages
