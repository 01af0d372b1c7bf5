r"""Parse variable files as Docker Compose does, for `.env` and a service's `env_file:` (pure).

    NAME=value  # comment   white space around the value and a trailing comment are ignored
    NAME='as it is'         the only escape is \\'
    NAME="with ${OTHER}"    also \\n, \\t, \\" and the like; \\$ is a dollar sign
    export NAME=value       NAME: value       NAME alone: taken from the environment

A quoted value may span lines. A dollar sign that starts no variable is literal.
"""

import re
from collections.abc import Iterator, Mapping

from pyswarm.cli.compose.document import FilePosition, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.interpolation import Interpolation
from pyswarm.common.platforms import IS_WINDOWS

_BLANKS_AND_COMMENTS = re.compile(r"(?:\s|#[^\n]*+)*")
_NAME = re.compile(r"(?:export[^\S\n]+)?(?P<name>[A-Za-z_][A-Za-z0-9_.-]*)[^\S\n]*(?P<separator>[=:]?)[^\S\n]*")
_EXACT_NAME = re.compile(r"(?:export[^\S\n]+)?(?P<name>[\w.\[\]-]+)[^\S\n]*(?P<separator>[=:]?)[^\S\n]*")
_SINGLE_QUOTED = re.compile(r"'(?P<text>[^'\\]*+(?:\\.[^'\\]*+)*)'", re.DOTALL)
_DOUBLE_QUOTED = re.compile(r'"(?P<text>[^"\\]*+(?:\\.[^"\\]*+)*)"', re.DOTALL)
_END = re.compile(r"[^\S\n]*(?:#[^\n]*)?(?:\n|\Z)")
_LINE = re.compile(r"[^\n]*")
_COMMENT = re.compile(r"(?:^|\s)#")
_EXACT_COMMENT = re.compile(" #")
_EXACT_ESCAPE = re.compile(r"\\(0[0-3][0-7]{2}|[^'])", re.DOTALL)
_ESCAPE = re.compile(r"\\(0[0-7]{1,3}|.)", re.DOTALL)
_ESCAPED_DOLLAR = "\0"
"""A placeholder for an escaped dollar sign during interpolation. No variable can contain this character."""
_ESCAPE_VALUES = dict(zip("abfnrtv\"'\\", "\a\b\f\n\r\t\v\"'\\", strict=True))

IGNORES_CASE = IS_WINDOWS


class Variables(Mapping[str, str]):
    """A view of several sets of variables, of which later ones win. On Windows their names ignore case."""

    def __init__(self, *layers: Mapping[str, str]) -> None:
        self._layers = layers

    def __getitem__(self, name: str) -> str:
        for layer in reversed(self._layers):
            if (value := layer.get(name)) is not None:
                return value
            for spelling in layer if IGNORES_CASE else ():
                if spelling.upper() == name.upper():
                    return layer[spelling]
        raise KeyError(name)

    def __iter__(self) -> Iterator[str]:
        return iter(dict.fromkeys(name for layer in self._layers for name in layer))

    def __len__(self) -> int:
        return sum(1 for _ in self)


def parse_dot_env(file: str, text: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return a file's variables. A value may refer to `environment` and to earlier variables in the file.

    Raises InvalidStackFile, which names file, line and column.
    """
    return _parse(file, text, environment, Warnings(), is_exact=False)


def parse_dot_env_exactly(file: str, text: str, environment: Mapping[str, str], warnings: Warnings) -> dict[str, str]:
    """Like `parse_dot_env`, but with Compose's values even where they surprise, and a warning for unset variables.

    `$2y$05$abc` loses `$abc`, and `NAME=#fff` has no comment. A project's passwords must not change on a cluster.
    """
    return _parse(file, text, environment, warnings, is_exact=True)


def _parse(
    file: str, text: str, environment: Mapping[str, str], warnings: Warnings, *, is_exact: bool
) -> dict[str, str]:
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    values: dict[str, str] = {}
    variables = Variables(values, environment)
    interpolation = Interpolation(variables, is_exact=is_exact)
    locations = _Positions(file, text)
    position = _skip(_BLANKS_AND_COMMENTS, text, 0)
    while position < len(text):
        location = locations.of(position)
        name = (_EXACT_NAME if is_exact else _NAME).match(text, position)
        if name is None or not (name["separator"] or _END.match(text, name.end())):
            line = _LINE.match(text, position)
            raise failure(location, f'"{line[0] if line else ""}" is not a variable assignment', "Write NAME=VALUE.")
        position = name.end()
        if name["separator"]:
            value, position = _value(text, position, interpolation, location, is_exact=is_exact)
            interpolation.check_required()
            values[name["name"]] = value
        elif name["name"] in environment:
            values[name["name"]] = environment[name["name"]]
        position = _skip(_BLANKS_AND_COMMENTS, text, position)
    interpolation.warn(warnings)
    return values


def _value(
    text: str, start: int, interpolation: Interpolation, location: FilePosition, *, is_exact: bool
) -> tuple[str, int]:
    """Return the value that begins at `start`, and where it ends."""
    if text[start : start + 1] in ("'", '"'):
        is_double = text[start] == '"'
        quoted = (_DOUBLE_QUOTED if is_double else _SINGLE_QUOTED).match(text, start)
        if quoted is None:
            raise failure(location, "unterminated quoted value", "Add the closing quote, or remove the opening one.")
        if not is_exact and _END.match(text, quoted.end()) is None:
            raise failure(location, "unexpected text after the closing quote", "Put the whole value inside the quotes.")
        if not is_double:
            return quoted["text"].replace("\\'", "'"), quoted.end()
        unescaped = (_EXACT_ESCAPE if is_exact else _ESCAPE).sub(_unescape, quoted["text"])
        value = interpolation.text(unescaped, location, is_lenient=True)
        return value.replace(_ESCAPED_DOLLAR, "$"), quoted.end()
    end = _skip(_LINE, text, start)
    value = (_EXACT_COMMENT if is_exact else _COMMENT).split(text[start:end], maxsplit=1)[0]
    return interpolation.text(value.strip(), location, is_lenient=True), end


def _unescape(escape: re.Match[str]) -> str:
    letter = escape[1]
    if letter == "$":
        return _ESCAPED_DOLLAR
    if len(letter) > 1:
        return chr(int(letter, 8))
    return _ESCAPE_VALUES.get(letter, escape[0])


def _skip(pattern: re.Pattern[str], text: str, position: int) -> int:
    match = pattern.match(text, position)
    return position if match is None else match.end()


class _Positions:
    """Converts increasing offsets to lines and columns."""

    def __init__(self, file: str, text: str) -> None:
        self._file, self._text = file, text
        self._line, self._start = 1, 0

    def of(self, position: int) -> FilePosition:
        while 0 <= (end := self._text.find("\n", self._start)) < position:
            self._line, self._start = self._line + 1, end + 1
        return FilePosition(self._file, self._line, position - self._start + 1)
