"""Source locations in a Dockerfile, and errors that point at them."""

from msgspec import Struct

from pyswarm.proto.errors import InvalidArgument

_EXCERPT_CHARACTERS = 160


class InvalidDockerfile(InvalidArgument):
    """An error whose message shows the file, line, column and a caret."""


class SourceLocation(Struct, frozen=True):
    """The source lines of one instruction. `line` is the number of the first."""

    file: str
    line: int
    texts: tuple[str, ...]

    def show(self, message: str, word: str = "") -> str:
        """Format a message with file, line, column and a caret under `word`, or under the keyword if it is absent."""
        row, column = self._find(word)
        start = max(0, column - _EXCERPT_CHARACTERS // 2)
        text = self.texts[row][start : start + _EXCERPT_CHARACTERS].replace("\t", " ")
        number = str(self.line + row)
        caret = " " * (column - start) + "^"
        return f"{self.file}:{number}:{column + 1}: {message}\n {number} | {text}\n {' ' * len(number)} | {caret}"

    def error(self, message: str, remedy: str, word: str = "") -> InvalidDockerfile:
        return InvalidDockerfile(self.show(message, word), remedy=remedy)

    def _find(self, word: str) -> tuple[int, int]:
        first = self.texts[0]
        indent = len(first) - len(first.lstrip())
        keyword = len("".join(first.split(None, 1)[:1]))
        for row, text in enumerate(self.texts if word else ()):
            is_comment = row > 0 and text.lstrip().startswith("#")
            column = -1 if is_comment else text.find(word, 0 if row else indent + keyword)
            if column >= 0:
                return row, column
        return 0, indent
