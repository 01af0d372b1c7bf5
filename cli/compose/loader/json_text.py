r"""Turn JSON text, one value or several in a row, into trees with positions.

Python's `json` parses it, but reports no positions: they come from a scan for the tokens that begin a key or a value.
libyaml has positions, but refuses a second value and surrogate pairs such as `"\ud83d\ude00"`.
"""

import json
import re
from collections.abc import Iterator
from itertools import islice
from typing import Any

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table
from pyswarm.cli.compose.loader.limits import DEPTH_MAX, VALUES_MAX, too_deep, too_large

_TOKEN = re.compile(r'"[^"]*+"?|[-+.\w]++|[\[{]')
_NOT_SPACE = re.compile(r"[^ \t\r\n]")
_SURROGATE = re.compile(r"[\ud800-\udfff]")
_DECODER = json.JSONDecoder(object_pairs_hook=tuple, parse_int=str)
"""Objects become tuples of pairs, which keep duplicate keys. Integers stay text, since Python limits their digits."""


class MalformedJson(Exception):
    """The text is not JSON. It may still be YAML."""

    def __init__(self, location: FilePosition, problem: str) -> None:
        super().__init__(problem)
        self.location = location
        self.message = f"malformed JSON on line {location.line}: {problem}"
        self.remedy = "Check the commas, quotes and brackets around this position. JSON has no comments."


class JsonParser:
    """Parses one text. `duplicates` collects (key, first position, second position); the last value wins."""

    def __init__(self, text: str, file: str) -> None:
        self._text = text
        self._file = file
        self._tokens: Iterator[re.Match[str]] = iter(())
        self._offset = self._line_start = 0
        self._line = 1
        self._values = 0
        self.duplicates: list[tuple[str, FilePosition, FilePosition]] = []

    def documents(self) -> list[tuple[FilePosition, Node]]:
        """Return each top-level value with its position. Raises MalformedJson, and InvalidStackFile for a limit."""
        # Without escaped quotes, a string ends at the next quote. The offsets stay the same.
        unescaped = self._text.replace(r"\\", "__").replace(r"\"", "__")
        # `json` has no limit of its own, and a value takes far more memory than its text. Each has at most one key.
        if excess := next(islice(_TOKEN.finditer(unescaped), 2 * VALUES_MAX, None), None):
            raise too_large(self._location(excess.start()), VALUES_MAX, "values")

        documents, end = [], 0
        while first := _NOT_SPACE.search(self._text, end):
            try:
                value, end = _DECODER.raw_decode(self._text, first.start())
            except json.JSONDecodeError as error:
                problem = error.msg[0].lower() + error.msg[1:].removesuffix(" at")
                raise MalformedJson(FilePosition(self._file, error.lineno, error.colno), problem) from error
            except RecursionError as error:
                raise too_deep(self._location(first.start())) from error
            self._tokens = _TOKEN.finditer(unescaped, first.start(), end)
            root = self._node(value, 0)
            documents.append((root.location, root))
        return documents

    def _node(self, value: Any, depth: int) -> Node:
        token = next(self._tokens)
        location = self._location(token.start())
        self._values += 1
        if self._values > VALUES_MAX:
            raise too_large(location, VALUES_MAX, "values")
        if depth > DEPTH_MAX:
            raise too_deep(location)

        if isinstance(value, tuple):
            return self._table(value, location, depth)
        if isinstance(value, list):
            return Sequence(tuple(self._node(item, depth + 1) for item in value), location)
        if token[0].startswith('"'):
            return Scalar(_checked_string(value, location), location, False)
        return Scalar(token[0], location)

    def _table(self, pairs: tuple[tuple[str, Any], ...], location: FilePosition, depth: int) -> Table:
        entries: dict[str, Node] = {}
        keys: dict[str, FilePosition] = {}
        for key, value in pairs:
            key_location = self._location(next(self._tokens).start())
            if key in keys:
                self.duplicates.append((key, keys[key], key_location))
            keys[_checked_string(key, key_location)] = key_location
            entries[key] = self._node(value, depth + 1)
        return Table(entries, keys, location)

    def _location(self, offset: int) -> FilePosition:
        """Offsets must not decrease, so that each line break is counted once."""
        passed = self._text[self._offset : offset]
        if line_breaks := passed.count("\n"):
            self._line += line_breaks
            self._line_start = self._offset + passed.rindex("\n") + 1
        self._offset = offset
        return FilePosition(self._file, self._line, offset - self._line_start + 1)


def _checked_string(text: str, location: FilePosition) -> str:
    if _SURROGATE.search(text):
        raise MalformedJson(location, "the string has half of a surrogate pair")
    return text
