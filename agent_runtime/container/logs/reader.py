"""Read a container's log: from the beginning, the last lines or a timestamp, and follow it as it grows.

Any number of readers can run beside the one writer. A reader holds only its position and the current line in memory. It
keeps its current files open, so it can finish them after a rotation, and then continues with the oldest that is left.
"""

import asyncio
import os
from collections import deque
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping
from contextlib import suppress
from math import inf

from pyswarm.agent_runtime.container.logs.compression import PlainFile, open_stream_file
from pyswarm.agent_runtime.container.logs.file import ContainerLog, numbers, path_of
from pyswarm.agent_runtime.container.logs.format import (
    ENTRY,
    STREAMS,
    Line,
    LineSplitter,
    LogChunk,
    decode,
    latest,
    lengths,
    newlines,
)

_READ_BYTES = 64 * 1024
_ENTRIES_BYTES = 4096 * ENTRY.size
_BATCH_BYTES = 1024 * 1024
"""Size of one batch. Batches are large because, on a busy host, each process that forwards a message adds delay."""
_CHUNK_OVERHEAD_BYTES = 2048
"""The cost of handling one chunk, expressed in bytes that could be read in the same time."""
_YIELD_AFTER_BYTES = 8 * 1024 * 1024
"""How much is scanned before yielding to the event loop."""


async def read_log(
    log: ContainerLog,
    *,
    follow: bool = False,
    tail: int = -1,
    since: float = 0.0,
    until: float = 0.0,
    seconds: float | None = None,
    joined: bool = False,
) -> AsyncGenerator[list[Line]]:
    """Yield the lines from `since` to `until` (0 = no bound), at most the last `tail` of those so far (-1 = all).

    With `follow`, keep yielding new lines until the container has exited or `seconds` have passed. Lines are yielded in
    batches of up to about `_BATCH_BYTES`. If `joined` is true and there is no time filter, small chunks are merged,
    which makes timestamps approximate.
    """
    loop = asyncio.get_running_loop()
    deadline = None if seconds is None else loop.time() + seconds
    has_data = asyncio.Event()
    log.add_follower(has_data.set)
    cursor, selector = LogCursor(log), _LineFilter(since, until)
    try:
        if tail >= 0:
            count = await _go_to_tail(cursor, tail, since, until, with_unfinished=not follow)
            selector.skip(count - tail)
            if not follow:
                selector.remaining = min(count, tail)
        elif since:
            await cursor.go_to_time(since)
        splitter = cursor.splitter()
        while selector.remaining:
            has_data.clear()
            has_ended = log.is_closed
            if (lines := _read_batch(cursor, splitter, selector, joined=joined and not since and not until)) is None:
                if not follow or has_ended or not await _wait_for_more(has_data, deadline):
                    break
            else:
                if lines:
                    yield lines
                await asyncio.sleep(0)  # a long log must not block the event loop
        if lines := selector.apply(splitter.rest()):
            yield lines
    finally:
        log.remove_follower(has_data.set)
        cursor.close()


async def _go_to_tail(cursor: "LogCursor", tail: int, since: float, until: float, *, with_unfinished: bool) -> int:
    """Move the cursor to somewhere before the last `tail` lines, and return how many lines follow it."""
    min_lines = tail
    while True:
        await cursor.go_to_last(min_lines, until=until)
        count, is_complete = await _count(cursor, tail, since, until, with_unfinished=with_unfinished)
        if is_complete or cursor.is_first:
            return count
        min_lines = 4 * min_lines + 100


async def _count(
    cursor: "LogCursor", tail: int, since: float, until: float, *, with_unfinished: bool
) -> tuple[int, bool]:
    """Return the number of lines from the cursor to the current end, and whether the last `tail` of them are complete.

    The log is read twice rather than buffered. A line that began before the cursor may still be among the last ones, if
    the other stream wrote a lot in the meantime.
    """
    lookahead, selector, until_filter = cursor.duplicate(), _LineFilter(since, until), _LineFilter(0.0, until)
    splitter, count, total, uncertain = lookahead.splitter(), 0, 0, 0
    size, joined = 0, not since and not until
    try:
        while (read := lookahead.read(joined=joined)) is not None:
            if lookahead.missed_files():
                splitter.forget()
            lost = splitter.lost
            lines = splitter.cut(*read)
            if splitter.lost > lost:
                uncertain = total
            total += sum(line.lines for line in until_filter.apply(lines))
            count += sum(line.lines for line in selector.apply(lines))
            if (size := size + len(read[1]) + _CHUNK_OVERHEAD_BYTES) > _BATCH_BYTES:
                size = 0
                await asyncio.sleep(0)
        if with_unfinished:
            uncertain = total if splitter.is_skipping else uncertain
            rest = splitter.rest()
            total, count = total + len(until_filter.apply(rest)), count + len(selector.apply(rest))
        return count, total - uncertain >= tail
    finally:
        lookahead.close()


def _read_batch(
    cursor: "LogCursor", splitter: LineSplitter, selector: "_LineFilter", *, joined: bool
) -> list[Line] | None:
    """Return the next matching lines, possibly none. Return None at the current end of the log."""
    lines: list[Line] = []
    size = 0
    while size < _BATCH_BYTES and (read := cursor.read(joined=joined)) is not None:
        if cursor.missed_files():
            splitter.forget()
            selector.skip(0)
        lines += selector.apply(splitter.cut(*read))
        size += len(read[1]) + _CHUNK_OVERHEAD_BYTES
    return lines if size else None


class _LineFilter:
    """Selects the lines to return."""

    def __init__(self, since: float, until: float) -> None:
        self._since = since
        self._until = until or inf
        self._to_skip = 0
        self.remaining: float = inf
        """How many more lines may be returned."""

    def skip(self, lines: int) -> None:
        self._to_skip = max(0, lines)

    def apply(self, lines: list[Line]) -> list[Line]:
        matching = [line for line in lines if self._since <= line.timestamp < self._until]
        return matching if self._to_skip <= 0 and self.remaining == inf else list(self._limit(matching))

    def _limit(self, lines: list[Line]) -> Iterator[Line]:
        for line in lines:
            count = line.lines
            if count <= self._to_skip:
                self._to_skip -= count
                continue
            rest = line.without(self._to_skip)
            count, self._to_skip = count - self._to_skip, 0
            if self.remaining < count:
                if self.remaining:
                    yield rest.only(int(self.remaining))
                self.remaining = 0
                return
            self.remaining -= count
            yield rest


class LogListener:
    """A `taps.Listener` that reads what is written to a log from now on, or from its start."""

    def __init__(self, log: ContainerLog, *, from_start: bool = False) -> None:
        self._log = log
        self._has_data = asyncio.Event()
        self._cursor = LogCursor(log)
        if not from_start:
            self._cursor.go_to_end()
        log.add_follower(self._has_data.set)

    async def next(self) -> tuple[str, bytes] | None:
        while True:
            self._has_data.clear()
            has_ended = self._log.is_closed
            if (read := self._cursor.read()) is not None:
                chunk, data = read
                return chunk.stream, data
            if has_ended:
                return None
            await self._has_data.wait()

    def close(self) -> None:
        self._log.remove_follower(self._has_data.set)
        self._cursor.close()


async def _wait_for_more(has_data: asyncio.Event, deadline: float | None) -> bool:
    """Wait for more data. Return False if the deadline passes first."""
    try:
        async with asyncio.timeout_at(deadline):
            await has_data.wait()
    except TimeoutError:
        return False
    return True


class LogCursor:
    """A position in a log: a file, the next entry of its index, and the offset in each stream."""

    def __init__(self, log: ContainerLog) -> None:
        self._log = log
        self._number = 0
        self._index: int | None = None
        self._data: dict[str, PlainFile] = {}
        self._offsets = dict.fromkeys(STREAMS, 0)
        self._next_entry = 0
        self._chunks: deque[LogChunk] = deque()
        self._has_missed_files = False

    def missed_files(self) -> bool:
        """Whether unread files were deleted by rotation since the last call."""
        has_missed, self._has_missed_files = self._has_missed_files, False
        return has_missed

    def read(self, *, joined: bool = False) -> tuple[LogChunk, bytes] | None:
        """Return the next bytes and their chunk; None at the current end.

        `joined`: merge consecutive small chunks, with the timestamp of the first.
        """
        while self._chunks or self._read_entries() or self._open_next():
            if not self._chunks:
                continue
            chunk = self._chunks.popleft()
            length = min(chunk.length, _READ_BYTES)
            if chunk.length > length:
                self._chunks.appendleft(chunk._replace(length=chunk.length - length, continues=False))
            while joined and self._chunks and length + self._chunks[0].length <= _READ_BYTES:
                if self._chunks[0].stream != chunk.stream:
                    break
                length += self._chunks.popleft().length
            data = self._stream_file(chunk.stream).read(length, self._offsets[chunk.stream])
            self._offsets[chunk.stream] += length
            if data:  # otherwise the data was lost in a host crash
                return chunk, data
        return None

    def go_to_end(self) -> None:
        if file_numbers := numbers(self._log.directory):
            self._open_file(file_numbers[-1])
            while entries := self._next_entries():
                self._skip_entries(entries)

    @property
    def is_first(self) -> bool:
        """Whether the cursor is at the oldest retained data."""
        return self._number <= min(numbers(self._log.directory), default=0) and not any(self._offsets.values())

    def duplicate(self) -> "LogCursor":
        """Return another cursor at the same position; the caller closes it."""
        copy = LogCursor(self._log)
        copy._number, copy._next_entry = self._number, self._next_entry
        copy._index = None if self._index is None else os.dup(self._index)
        copy._data = {stream: source.duplicate() for stream, source in self._data.items()}
        copy._offsets, copy._chunks = self._offsets.copy(), self._chunks.copy()
        return copy

    def splitter(self) -> LineSplitter:
        """Return a splitter for the following data, which starts at the next complete line of each stream."""
        splitter = LineSplitter()
        for stream, offset in self._offsets.items():
            if offset and self._stream_file(stream).read(1, offset - 1) != b"\n":
                splitter.skip_to_next_line(stream)
        return splitter

    async def go_to_last(self, lines: int, *, until: float) -> None:
        """Move back to shortly before the last `lines`, without scanning a long log from its beginning."""
        remaining = lines + 2 * len(STREAMS)  # allow for each stream's partial lines at both ends
        for number in reversed(numbers(self._log.directory)):
            if not self._open_file(number):
                return  # rotated away meanwhile: continue with the oldest remaining file
            positions = []
            while entries := self._next_entries():
                positions.append((self._next_entry, len(entries)))
                self._skip_entries(entries)
                await asyncio.sleep(0)
            for position, length in reversed(positions):
                entries = self._entries(position, length)
                # Skip these entries in bulk if the position is not among them. A short tail is found chunk by chunk.
                if remaining > length // ENTRY.size and (not until or latest(entries) < until):
                    sizes = lengths(entries)
                    count = await self._count_before(sizes)
                    if count < remaining:
                        remaining -= count
                        self._offsets = {s: offset - sizes[s] for s, offset in self._offsets.items()}
                        continue
                chunks = decode(entries)
                scanned = 0
                for at in range(len(chunks) - 1, -1, -1):
                    chunk = chunks[at]
                    self._offsets[chunk.stream] -= chunk.length
                    if not until or chunk.timestamp < until:
                        remaining -= self._count_lines(chunk.stream, self._offsets[chunk.stream], chunk.length)
                    if remaining <= 0:
                        self._start_at(chunks[at:], position + length)
                        return
                    scanned += chunk.length
                    if scanned > _YIELD_AFTER_BYTES:
                        scanned = 0
                        await asyncio.sleep(0)
                await asyncio.sleep(0)
            self._start_at([], 0)

    async def go_to_time(self, since: float) -> None:
        """Move to the first chunk that is not older than `since`."""
        for number in numbers(self._log.directory):
            if not self._open_file(number):
                continue
            while entries := self._next_entries():
                if latest(entries) >= since:
                    chunks = deque(decode(entries))
                    while chunks and chunks[0].timestamp < since:
                        older = chunks.popleft()
                        self._offsets[older.stream] += older.length
                    self._start_at(chunks, self._next_entry + len(entries))
                    return
                self._skip_entries(entries)
                await asyncio.sleep(0)
            self._start_at([], self._next_entry)

    def _start_at(self, chunks: Iterable[LogChunk], next_entry: int) -> None:
        """Continue with these chunks, which begin at the current offsets, and then with the following entries."""
        self._chunks = deque(chunks)
        self._next_entry = next_entry

    async def _count_before(self, sizes: Mapping[str, int]) -> int:
        """Return how many lines end in the given number of bytes of each stream before the cursor."""
        count = 0
        for stream, length in sizes.items():
            start = self._offsets[stream] - length
            for at in range(start, start + length, _YIELD_AFTER_BYTES):
                count += self._count_lines(stream, at, min(_YIELD_AFTER_BYTES, start + length - at))
                await asyncio.sleep(0)
        return count

    def _count_lines(self, stream: str, offset: int, length: int) -> int:
        source, end = self._stream_file(stream), offset + length
        return sum(newlines(source.read(min(_READ_BYTES, end - at), at)) for at in range(offset, end, _READ_BYTES))

    def _entries(self, position: int, length: int) -> bytes:
        """Return complete entries from the current file's index."""
        assert self._index is not None, "a file is open"
        entries = os.pread(self._index, length, position)
        return entries[: len(entries) // ENTRY.size * ENTRY.size]

    def _next_entries(self) -> bytes:
        return self._entries(self._next_entry, _ENTRIES_BYTES)

    def _skip_entries(self, entries: bytes) -> None:
        """Skip the next entries and their data without decoding them, which is ten times faster."""
        self._next_entry += len(entries)
        for stream, length in lengths(entries).items():
            self._offsets[stream] += length

    def _read_entries(self) -> bool:
        if self._index is None:
            return False
        entries = self._next_entries()
        self._chunks.extend(decode(entries))
        self._next_entry += len(entries)
        return bool(self._chunks)

    def _open_next(self) -> bool:
        """Open the oldest file after the current one, if any. The writer never returns to an earlier file."""
        for number in numbers(self._log.directory):
            # The writer may have appended to the current file between our last read and its rotation.
            if number > self._number:
                if self._read_entries():
                    return True
                previous = self._number
                if self._open_file(number):
                    self._has_missed_files = 0 < previous < number - 1
                    return True
        return False

    def _open_file(self, number: int) -> bool:
        """Move to the beginning of a file. Return False if it was rotated away."""
        try:
            index = os.open(path_of(self._log.directory, number, "index"), os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return False
        self.close()
        self._index, self._number, self._next_entry = index, number, 0
        self._offsets = dict.fromkeys(STREAMS, 0)
        self._chunks.clear()
        for stream in STREAMS:
            with suppress(FileNotFoundError):  # this stream has no output yet
                # Open it now, before rotation can delete it.
                self._data[stream] = open_stream_file(path_of(self._log.directory, number, stream))
        return True

    def _stream_file(self, stream: str) -> PlainFile:
        if stream not in self._data:
            try:
                self._data[stream] = open_stream_file(path_of(self._log.directory, self._number, stream))
            except FileNotFoundError:  # rotated away since its index was opened
                self._data[stream] = PlainFile(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))
        return self._data[stream]

    def close(self) -> None:
        for source in self._data.values():
            source.close()
        if self._index is not None:
            os.close(self._index)
        self._index = None
        self._data.clear()
