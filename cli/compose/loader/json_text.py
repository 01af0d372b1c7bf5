r"""Parse JSON text, one value or several in a row, into trees with positions.

Python's `json` reports no positions. libyaml refuses a second value and surrogate pairs such as `"\ud83d\ude00"`.
"""

import json
import re

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table
from pyswarm.cli.compose.loader.limits import DEPTH_MAX, VALUES_MAX, too_deep, too_large

_TOKEN = re.compile(r'([ \t\r\n]*+)("[^"\\\x00-\x1f]*+"|[-+.\w]++|.|)', re.DOTALL)
"""White space, then a string without escapes, a word, any other character, or the end of the text."""
_LITERAL = re.compile(r"true|false|null|-?[0-9]++(?:\.[0-9]++)?(?:[eE][-+]?[0-9]++)?")
_SURROGATE = re.compile(r"[\ud800-\udfff]")
_DECODER = json.JSONDecoder()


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
        self._start = self._end = 0
        """The offsets of the current token."""
        self._line = 1
        self._line_start = 0
        self._values = 0
        self.duplicates: list[tuple[str, FilePosition, FilePosition]] = []

    def documents(self) -> list[tuple[FilePosition, Node]]:
        """Return each top-level value with its position. Raises MalformedJson, and InvalidStackFile for a limit."""
        if surrogate := _SURROGATE.search(self._text):
            line = self._text.count("\n", 0, surrogate.start()) + 1
            raise MalformedJson(FilePosition(self._file, line, 1), "the line is not valid Unicode")
        documents = []
        while token := self._next():
            root = self._node(token, 0)
            documents.append((root.location, root))
        return documents

    def _next(self) -> str:
        match = _TOKEN.match(self._text, self._end)
        assert match is not None
        space, token = match.groups()
        if "\n" in space:
            self._line += space.count("\n")
            self._line_start = self._end + space.rfind("\n") + 1
        self._start, self._end = match.span(2)
        return token

    def _location(self) -> FilePosition:
        return FilePosition(self._file, self._line, self._start - self._line_start + 1)

    def _node(self, token: str, depth: int) -> Node:
        location = self._location()
        self._values += 1
        if self._values > VALUES_MAX:
            raise too_large(location, VALUES_MAX, "values")
        if depth > DEPTH_MAX:
            raise too_deep(location)
        if token.startswith('"'):
            return Scalar(self._string(token), location, False)
        if token == "{":
            return self._table(location, depth)
        if token == "[":
            return self._sequence(location, depth)
        if _LITERAL.fullmatch(token):
            return Scalar(token, location)
        raise MalformedJson(location, "expected a value")

    def _string(self, token: str) -> str:
        if len(token) > 1:
            return token[1:-1]
        try:
            text, self._end = _DECODER.raw_decode(self._text, self._start)
        except json.JSONDecodeError as error:
            problem = "the string is not closed on its line, or has an invalid escape or a control character"
            raise MalformedJson(self._location(), problem) from error
        if _SURROGATE.search(text):
            raise MalformedJson(self._location(), "the string has half of a surrogate pair")
        return str(text)

    def _sequence(self, location: FilePosition, depth: int) -> Sequence:
        items = []
        token = self._next()
        while token != "]":
            items.append(self._node(token, depth + 1))
            token = self._after_item("]")
        return Sequence(tuple(items), location)

    def _table(self, location: FilePosition, depth: int) -> Table:
        entries: dict[str, Node] = {}
        keys: dict[str, FilePosition] = {}
        token = self._next()
        while token != "}":
            key_location = self._location()
            if not token.startswith('"'):
                raise MalformedJson(key_location, "expected a key in double quotes")
            key = self._string(token)
            if self._next() != ":":
                raise MalformedJson(self._location(), "expected a colon after the key")
            if key in keys:
                self.duplicates.append((key, keys[key], key_location))
            keys[key] = key_location
            entries[key] = self._node(self._next(), depth + 1)
            token = self._after_item("}")
        return Table(entries, keys, location)

    def _after_item(self, closing: str) -> str:
        """Return the first token of the next item, or `closing`. A trailing comma is accepted, as in YAML."""
        token = self._next()
        if token == ",":
            return self._next()
        if token != closing:
            raise MalformedJson(self._location(), f"expected a comma or {closing}")
        return token
