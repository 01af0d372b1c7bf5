"""Scan one stored log for a text, at nearly the speed of a substring search in its files. Blocks: use a thread.

Splitting output into lines with timestamps costs far more than searching it. So the log is read in spans of many index
entries, and only a span that has the text is halved, until the few entries around a hit are left to be split.
"""

import os
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

from pyswarm.agent_runtime.container.logs.compression import PlainFile, open_stream_file
from pyswarm.agent_runtime.container.logs.file import numbers, path_of
from pyswarm.agent_runtime.container.logs.format import (
    ENTRY,
    LONGEST_LINE_BYTES,
    STREAMS,
    Line,
    LineSplitter,
    LogChunk,
    decode,
    latest,
    lengths,
)
from pyswarm.common.rules.tasks.log_search import Excerpt, LineSelector

SPAN_BYTES: Final = 256 * 1024
"""Small enough to stay in the processor's cache between reading and searching."""
_SPAN_ENTRIES_MAX: Final = 4096
_LEAF_ENTRIES: Final = 16
_SKIPPED_SPANS_MAX: Final = 32
"""Bounds the memory for the lines before a hit. They are cut short only if they have megabytes."""


class Progress(NamedTuple):
    """What one span has yielded. No later line is older than `reached`, unless the clock was set back."""

    excerpts: list[Excerpt]
    reached: float
    scanned_bytes: int


class LogScanner:
    """Selects from the lines with timestamps in [`since`, `until`); an `until` of 0 means no end.

    `directory` is asked for each file, because the log moves to the archive when its container is removed.
    """

    def __init__(self, directory: Callable[[], Path], selector: LineSelector, *, since: float, until: float) -> None:
        self._directory = directory
        self._selector = selector
        self._since = since
        self._until = until or inf
        self._unfinished: Mapping[str, Line] = {}
        self._skipped: deque[tuple[_Span, int]] = deque(maxlen=_SKIPPED_SPANS_MAX)
        """The last spans without a hit, each with its number of lines, counted up to the size of the context."""
        self.has_missed_files = False
        """Whether files were deleted during the scan."""

    def scan(self) -> Generator[Progress]:
        """Read to the log's present end. Raises OSError if a file is damaged."""
        for number in numbers(self._directory()):
            for entries, data in self._read_file(number):
                span = _Span(entries, data, self._unfinished)
                self._unfinished = span.unfinished_after()
                last_at = ENTRY.unpack_from(entries, len(entries) - ENTRY.size)[0]
                reached = min((line.timestamp for line in self._unfinished.values()), default=last_at)
                yield Progress(self._search(span), reached, sum(map(len, data.values())))

        rest = sorted(self._unfinished.values())
        excerpts = self._select(self._lines_before() + rest) if rest else []
        yield Progress(excerpts, inf, 0)

    def _read_file(self, number: int) -> Iterator[tuple[bytes, dict[str, bytes]]]:
        """Yield index entries with their output, and skip those outside the time range without reading it."""
        with ExitStack() as stack:
            try:
                index = stack.enter_context(path_of(self._directory(), number, "index").open("rb", buffering=0))
            except FileNotFoundError:
                self.has_missed_files, self._unfinished = True, {}
                return
            # Measured first, so that every entry's stream file exists by now.
            end = os.fstat(index.fileno()).st_size // ENTRY.size * ENTRY.size
            files: dict[str, PlainFile] = {}
            for stream in STREAMS:
                with suppress(FileNotFoundError):  # the stream has no output
                    path = path_of(self._directory(), number, stream)
                    files[stream] = stack.enter_context(closing(open_stream_file(path)))

            offsets = dict.fromkeys(STREAMS, 0)
            for entries, sizes in _entry_groups(index.fileno(), end):
                self.has_missed_files |= any(size and stream not in files for stream, size in sizes.items())
                if self._is_outside_range(entries):
                    self._skip(entries, files, {stream: offsets[stream] + sizes[stream] for stream in files})
                else:
                    yield entries, {s: file.read(sizes[s], offsets[s]) for s, file in files.items() if sizes[s]}
                for stream, size in sizes.items():
                    offsets[stream] += size

    def _is_outside_range(self, entries: bytes) -> bool:
        first_at = ENTRY.unpack_from(entries)[0]
        if self._since <= first_at < self._until:
            return False  # the usual case, which saves looking at every entry
        if latest(entries) < self._since:
            return True
        # A line that began in time is read to its end.
        is_mid_line = any(self._since <= line.timestamp < self._until for line in self._unfinished.values())
        return self._until < inf and not is_mid_line and min(memoryview(entries).cast("d")[::2]) >= self._until

    def _skip(self, entries: bytes, files: Mapping[str, PlainFile], ends: Mapping[str, int]) -> None:
        """A line that is unfinished after these entries began outside the range, so its rest must not be selected."""
        unfinished = dict(self._unfinished)
        for stream in (stream for stream, end in ends.items() if end):
            unfinished.pop(stream, None)
            if files[stream].read(1, ends[stream] - 1) != b"\n":
                unfinished[stream] = Line(latest(entries), stream, b"...")
        self._unfinished = unfinished

    def _search(self, span: "_Span") -> list[Excerpt]:
        selector = self._selector
        if selector.selects_all:
            return self._select(span.lines())
        if not selector.lines_after and not span.has_text(selector):
            self._remember(span)
            return []
        if span.is_leaf:
            return self._select(self._lines_before() + span.lines())
        first, second = span.halves()
        return self._search(first) + self._search(second)

    def _remember(self, span: "_Span") -> None:
        if context := self._selector.context:
            self._skipped.append((span, span.count_lines(context)))
            while sum(count for _, count in self._skipped) - self._skipped[0][1] >= context:
                self._skipped.popleft()

    def _lines_before(self) -> list[Line]:
        """Return at least as many of the last skipped lines as the context needs."""
        spans, lines, count = [span for span, _ in self._skipped], list[Line](), 0
        self._skipped.clear()
        while spans and count < self._selector.context:
            span = spans.pop()
            if span.is_leaf:
                lines[:0] = span.lines()
                count += span.count_lines(self._selector.context)
            else:
                spans += span.halves()
        return lines

    def _select(self, lines: list[Line]) -> list[Excerpt]:
        in_range = (line for line in lines if self._since <= line.timestamp < self._until)
        return [excerpt for line in in_range for excerpt in self._selector.select(*line)]


def _entry_groups(index: int, end: int) -> Iterator[tuple[bytes, dict[str, int]]]:
    """Yield the entries of an index in groups that cover about `SPAN_BYTES`, with the bytes of each stream."""
    position, count = 0, _LEAF_ENTRIES
    while entries := os.pread(index, min(count * ENTRY.size, end - position), position):
        sizes = lengths(entries)
        total, count = sum(sizes.values()), len(entries) // ENTRY.size
        if total <= 2 * SPAN_BYTES or count == 1:
            position += len(entries)
            yield entries, sizes
        count = max(1, min(_SPAN_ENTRIES_MAX, count * SPAN_BYTES // max(1, total)))


class _Span(NamedTuple):
    """Consecutive index entries, their output by stream, and the lines that were unfinished before them.

    A line belongs to the span in which it ends.
    """

    entries: bytes
    data: Mapping[str, bytes]
    unfinished: Mapping[str, Line]

    @property
    def is_leaf(self) -> bool:
        return len(self.entries) <= _LEAF_ENTRIES * ENTRY.size

    def has_text(self, selector: LineSelector) -> bool:
        for stream, data in self.data.items():
            if selector.finds(data):
                return True
            if (head := self.unfinished.get(stream)) and selector.finds(head.data + data[: _first_line_end(data)]):
                return True
        return False

    def count_lines(self, limit: int) -> int:
        """Return the number of lines, or `limit` if there are more."""
        count = 0
        for data in self.data.values():
            position = 0
            while count < limit and (position := data.find(b"\n", position) + 1):
                count += 1
        return count

    def halves(self) -> tuple["_Span", "_Span"]:
        middle = len(self.entries) // ENTRY.size // 2 * ENTRY.size
        sizes = lengths(self.entries[:middle])
        first = _Span(self.entries[:middle], {s: data[: sizes[s]] for s, data in self.data.items()}, self.unfinished)
        rest = {stream: data[sizes[stream] :] for stream, data in self.data.items()}
        return first, _Span(self.entries[middle:], rest, first.unfinished_after())

    def lines(self) -> list[Line]:
        splitter, lines = LineSplitter(), list[Line]()
        for head in self.unfinished.values():
            splitter.cut(LogChunk(head.timestamp, len(head.data), head.stream), head.data)

        offsets = dict.fromkeys(STREAMS, 0)
        for chunk in decode(self.entries):
            start = offsets[chunk.stream]
            offsets[chunk.stream] += chunk.length
            lines += splitter.cut(chunk, self.data.get(chunk.stream, b"")[start : start + chunk.length])
        return lines

    def unfinished_after(self) -> Mapping[str, Line]:
        unfinished = dict(self.unfinished)
        for stream, data in self.data.items():
            start = data.rfind(b"\n") + 1
            head = unfinished.pop(stream, None)
            if head is not None and not start:
                line = head._replace(data=head.data + data)
            elif start < len(data):
                line = Line(self._timestamp_from_end(stream, len(data) - start), stream, data[start:])
            else:
                continue

            # `LineSplitter` has returned the full parts of a line that is too long.
            if excess := (len(line.data) - 1) // LONGEST_LINE_BYTES * LONGEST_LINE_BYTES:
                line = Line(self._timestamp_from_end(stream, 1), stream, line.data[excess:])
            unfinished[stream] = line
        return unfinished

    def _timestamp_from_end(self, stream: str, distance: int) -> float:
        """Return the timestamp of the byte that is this far from the end of a stream's output."""
        timestamp, wanted = 0.0, STREAMS.index(stream)
        for position in range(len(self.entries) - ENTRY.size, -1, -ENTRY.size):
            timestamp, length, number, _ = ENTRY.unpack_from(self.entries, position)
            if number == wanted and (distance := distance - length) <= 0:
                break
        return timestamp


def _first_line_end(data: bytes) -> int:
    return data.find(b"\n") + 1 or len(data)
