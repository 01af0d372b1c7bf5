"""The on-disk format of a container's log, and splitting it into lines. Pure.

    000001.stdout    the container's output, byte for byte
    000001.stderr
    000001.index     one entry per chunk, in the order they were read: timestamp, stream, length

Full stream files may be compressed (`compression.py`): `000001.stdout.gz`.

Output is not parsed when it is written: the kernel splices it from the container's pipe into the file, and a 16-byte
entry follows. Readers split it into lines. If the daemon is killed between these two steps, the last bytes
have no index entry.
"""

import struct
from collections.abc import Iterator
from itertools import compress
from typing import NamedTuple

STREAMS = ("stdout", "stderr")
STDIN = "stdin"
LONGEST_LINE_BYTES = 1024 * 1024
"""Longer lines are split, so that readers need bounded memory."""

ENTRY = struct.Struct("<dIHH")
_CONTINUES = 1


class LogChunk(NamedTuple):
    """An index entry. `continues` marks a stream's first chunk in a file if it begins in the middle of a line."""

    timestamp: float
    length: int
    stream: str
    continues: bool = False

    def encode(self) -> bytes:
        return ENTRY.pack(self.timestamp, self.length, STREAMS.index(self.stream), _CONTINUES * self.continues)


def decode(entries: bytes) -> list[LogChunk]:
    """Return the chunks of an index, ignoring a torn last entry and entries with an invalid stream."""
    complete = memoryview(entries)[: len(entries) // ENTRY.size * ENTRY.size]
    return [
        LogChunk(timestamp, length, STREAMS[stream], bool(flags & _CONTINUES))
        for timestamp, length, stream, flags in ENTRY.iter_unpack(complete)
        if stream < len(STREAMS)
    ]


def lengths(entries: bytes) -> dict[str, int]:
    """Return the total bytes per stream of complete entries, at a tenth of the cost of decoding them."""
    view = memoryview(entries)
    chunk_lengths, streams = view.cast("I")[2::4], view.cast("H")[6::8]
    # A search calls this for every entry. Only damaged entries need the slow way.
    is_stderr = entries[12 :: ENTRY.size]
    if not (is_stderr.translate(None, b"\0\1") or entries[13 :: ENTRY.size].strip(b"\0")):
        stderr = sum(compress(chunk_lengths, is_stderr)) if 1 in is_stderr else 0
        return {"stdout": sum(chunk_lengths) - stderr, "stderr": stderr}
    return {stream: sum(compress(chunk_lengths, map(number.__eq__, streams))) for number, stream in enumerate(STREAMS)}


def latest(entries: bytes) -> float:
    """Return the latest timestamp in one or more complete entries."""
    return max(memoryview(entries).cast("d")[::2])


def newlines(data: bytes) -> int:
    """Count newlines. CPython finds a character three times as fast in a str as in bytes."""
    return data.decode("latin-1").count("\n")


class Line(NamedTuple):
    """One line of a stream, or several with the same timestamp joined by newlines; `data` has no trailing newline.
    `timestamp` is that of the line's first byte, in seconds since the epoch.
    """

    timestamp: float
    stream: str
    data: bytes

    @property
    def lines(self) -> int:
        return newlines(self.data) + 1

    def split_lines(self) -> "Iterator[Line]":
        return (Line(self.timestamp, self.stream, data) for data in self.data.split(b"\n"))

    def without(self, lines: int) -> "Line":
        """Return a copy without its first lines. At least one line must remain."""
        return self._replace(data=self.data.split(b"\n", lines)[-1]) if lines else self

    def only(self, lines: int) -> "Line":
        """Return a copy limited to its first lines; at least one is kept."""
        return self if self.lines <= lines else self._replace(data=b"\n".join(self.data.split(b"\n", lines)[:lines]))


class UnterminatedLine(Line):
    """A single line without a terminating newline: the end of the output, or part of a line that is too long."""

    __slots__ = ()


class _PartialLine:
    """A line whose end has not been read yet: its parts so far, or a flag that it is being skipped."""

    __slots__ = ("is_skipped", "length", "parts", "timestamp")

    def __init__(self, timestamp: float, *, is_skipped: bool = False) -> None:
        self.timestamp = timestamp
        self.is_skipped = is_skipped
        self.parts: list[bytes] = []
        self.length = 0

    def add(self, data: bytes) -> None:
        if data and not self.is_skipped:
            self.parts.append(data)
            self.length += len(data)


class LineSplitter:
    """Splits each stream's output into lines. A line whose beginning is missing is dropped."""

    def __init__(self, longest_line_bytes: int = LONGEST_LINE_BYTES) -> None:
        self._max_line_bytes = longest_line_bytes
        self._partial: dict[str, _PartialLine] = {}
        self.lost = 0
        """How many lines were dropped because their beginning was missing."""

    @property
    def is_skipping(self) -> bool:
        """Whether a line that is being skipped has not ended yet."""
        return any(partial.is_skipped for partial in self._partial.values())

    def skip_to_next_line(self, stream: str) -> None:
        """Skip the rest of the current line."""
        self._partial[stream] = _PartialLine(0.0, is_skipped=True)

    def forget(self) -> None:
        """Discard partial lines, because the next data does not continue them."""
        self._partial.clear()

    def cut(self, chunk: LogChunk, data: bytes) -> list[Line]:
        """Return the lines that are completed by `data`, which belongs to `chunk`."""
        if chunk.continues and chunk.stream not in self._partial:
            self.skip_to_next_line(chunk.stream)
        lines: list[Line] = []
        for at in range(0, len(data), self._max_line_bytes):  # one iteration, except for huge chunks
            self._cut(chunk, data[at : at + self._max_line_bytes], lines)
        return lines

    def _cut(self, chunk: LogChunk, data: bytes, lines: list[Line]) -> None:
        """Split data that is no longer than the maximum line length."""
        partial, start, end = self._partial.get(chunk.stream), 0, data.rfind(b"\n")
        if partial is not None:
            start = data.find(b"\n") + 1
            partial.add(data[: start - 1] if start else data)
            self._split_long_line(partial, chunk, lines)
            if not start:
                return
            if partial.is_skipped:
                self.lost += 1
            else:
                lines.append(Line(partial.timestamp, chunk.stream, b"".join(partial.parts)))
            del self._partial[chunk.stream]
        if end >= start:
            lines.append(Line(chunk.timestamp, chunk.stream, data[start:end]))
        if end + 1 < len(data):
            self._partial[chunk.stream] = rest = _PartialLine(chunk.timestamp)
            rest.add(data[end + 1 :])

    def _split_long_line(self, partial: _PartialLine, chunk: LogChunk, lines: list[Line]) -> None:
        """Emit the first part of a line that exceeds the maximum length."""
        if partial.length > self._max_line_bytes:
            data = b"".join(partial.parts)
            lines.append(UnterminatedLine(partial.timestamp, chunk.stream, data[: self._max_line_bytes]))
            partial.timestamp, partial.parts, partial.length = chunk.timestamp, [], 0
            partial.add(data[self._max_line_bytes :])

    def rest(self) -> list[Line]:
        """Return the unterminated lines, once the output has ended."""
        pending = [(stream, line) for stream, line in self._partial.items() if not line.is_skipped]
        lines: list[Line] = [UnterminatedLine(line.timestamp, stream, b"".join(line.parts)) for stream, line in pending]
        self._partial.clear()
        return sorted(lines)
