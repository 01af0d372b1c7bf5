"""Select the lines of a log that contain a text, with the lines around them (pure).

The text is never a pattern, so the work is bounded by the log's size, whatever a user asks for.
"""

from collections import deque
from math import ulp
from typing import Final, NamedTuple

from pyswarm.proto.errors import InvalidArgument

RETENTION_DAYS: Final = 7
RETENTION_SECONDS: Final = RETENTION_DAYS * 24 * 3600.0
"""How long a node keeps the log of a task after it has removed the task's container."""


FOREIGN_LOG_PREFIX: Final = "from-"
"""Begins the name of each directory in a node's archive that another node has handed over."""

SEARCH_BEGUN: Final = ulp(0.0)
"""The `reached` of a search's first message. The leader goes on without a node whose agent or runtime stays silent."""

TEXT_BYTES_MAX: Final = 256
CONTEXT_MAX: Final = 100


def check_search(text: str, context: int) -> None:
    """Raise InvalidArgument for a search that cannot work."""
    if "\n" in text:
        raise InvalidArgument("the text to search for has a line break", remedy="Search for one of its lines.")
    if text.encode(errors="replace").decode() != text:
        raise InvalidArgument(
            "the text to search for is not valid UTF-8", remedy="Search for another part of the line."
        )
    if len(text.encode()) > TEXT_BYTES_MAX:
        raise InvalidArgument(
            f"the text to search for is longer than {TEXT_BYTES_MAX} bytes", remedy="Search for a part of it."
        )
    if not 0 <= context <= CONTEXT_MAX:
        raise InvalidArgument(
            f"cannot show {context} lines around a hit", remedy=f"Ask for 0 to {CONTEXT_MAX}, or read from its time on."
        )
    if context and not text:
        raise InvalidArgument("lines around a hit need a text to search for", remedy="Give one, or ask for no context.")


class Excerpt(NamedTuple):
    """One or more lines of a stream that have the same timestamp, joined by newlines."""

    timestamp: float
    stream: str
    data: bytes
    is_context: bool = False


class LineSelector:
    """Gets the lines of one container in their order, and returns those to show. An empty text selects all."""

    def __init__(self, text: str, *, ignore_case: bool = False, context: int = 0) -> None:
        self.context = context
        self._ignores_case = ignore_case
        self._is_ascii = text.isascii()
        self._needle = self._fold(text.encode())
        self._before: deque[Excerpt] = deque(maxlen=context)
        self.lines_after = 0
        """How many of the next lines belong to the last hit."""

    @property
    def selects_all(self) -> bool:
        return not self._needle

    def finds(self, data: bytes) -> bool:
        return self._needle in self._fold(data)

    def select(self, timestamp: float, stream: str, data: bytes) -> list[Excerpt]:
        """`data` is whole lines, without the last newline."""
        if self.selects_all:
            return [Excerpt(timestamp, stream, data)]

        selected: list[Excerpt] = []
        position = 0
        for start, end in self._hits(data):
            if start > position:
                selected += self._pass_over(timestamp, stream, data[position : start - 1])
            selected += self._before
            selected.append(Excerpt(timestamp, stream, data[start:end]))
            self._before.clear()
            self.lines_after, position = self.context, end + 1

        if self.context and position <= len(data):
            selected += self._pass_over(timestamp, stream, data[position:])
        return selected

    def _hits(self, data: bytes) -> list[tuple[int, int]]:
        """Return the start and end of each run of lines that have the text."""
        folded, hits = self._fold(data), list[tuple[int, int]]()
        if self._ignores_case and not self._is_ascii:
            # Folding may have changed the lengths of lines.
            start = 0
            for line, folded_line in zip(data.split(b"\n"), folded.split(b"\n"), strict=True):
                if self._needle in folded_line:
                    _add_line(hits, start, start + len(line))
                start += len(line) + 1
            return hits

        end = 0
        while (at := folded.find(self._needle, end)) >= 0:
            end = folded.find(b"\n", at)
            end = len(data) if end < 0 else end
            _add_line(hits, folded.rfind(b"\n", 0, at) + 1, end)
        return hits

    def _pass_over(self, timestamp: float, stream: str, data: bytes) -> list[Excerpt]:
        """Return those of some lines without a hit that follow the last hit, and remember the last ones."""
        if not self.context:
            return []

        after: list[Excerpt] = []
        if count := self.lines_after:
            lines = data.split(b"\n", count)
            after.append(Excerpt(timestamp, stream, b"\n".join(lines[:count]), is_context=True))
            self.lines_after -= len(lines[:count])
            if len(lines) <= count:
                return after
            data = lines[count]

        last_lines = data.rsplit(b"\n", self.context)[-self.context :]
        self._before.extend(Excerpt(timestamp, stream, line, is_context=True) for line in last_lines)
        return after

    def _fold(self, data: bytes) -> bytes:
        if not self._ignores_case:
            return data
        if self._is_ascii or data.isascii():
            return data.lower()
        return data.decode(errors="replace").casefold().encode()


def _add_line(runs: list[tuple[int, int]], start: int, end: int) -> None:
    if runs and runs[-1][1] + 1 == start:
        start = runs.pop()[0]
    runs.append((start, end))
