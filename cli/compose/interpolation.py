"""Interpolate $VARIABLES in values, using the syntax of Compose files.

    $NAME ${NAME}      the value, or nothing with a warning
    ${NAME:-text}      text when unset or empty        ${NAME-text}   text when unset
    ${NAME:?error}     fails when unset or empty       ${NAME?error}  fails when unset
    ${NAME:+text}      text when set and not empty     ${NAME+text}   text when set; else nothing
    $$                 a literal dollar sign, like any that does not start a variable, as in `^a$` or `$(date)`

Defaults may contain variables. As in Docker, a default is literal if it has a dollar sign that starts no variable
(`${HASH:-$2y$05$abc}`), and keys are not interpolated.
"""

import re
from collections.abc import Mapping

from msgspec.structs import replace

from pyswarm.cli.compose.document import (
    EXPANDED_CHARACTERS_MAX,
    FilePosition,
    Node,
    Scalar,
    Sequence,
    Table,
    failure,
    raise_together,
)
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.proto.errors import InvalidStackFile, Option, Remedy

_NAME = re.compile(r"[_a-zA-Z][_a-zA-Z0-9]*")
_PLAIN_DOLLAR = re.compile(r"\$(?![$_a-zA-Z{])")
_REMEDY = "Write ${NAME}, ${NAME:-default} or ${NAME:?message}; write $$ for a literal dollar sign."
_UNSET_REMEDY = Remedy("Set it in the environment, or in a file: ", Option("--env-file", ".env"), ".")
_NESTING_MAX = 16


class Interpolation:
    """Substitutes variables from `environment`, and records which ones are unset, or required but missing.

    With `is_exact`, a dollar sign that starts no variable does not protect the others in its value, as in Compose.
    """

    def __init__(self, environment: Mapping[str, str], *, is_exact: bool = False) -> None:
        self._environment = environment
        self._is_exact = is_exact
        self.unset: list[tuple[str, FilePosition]] = []
        self._missing: list[InvalidStackFile] = []
        self._added_characters = 0
        self._plain_dollars = 0

    def warn(self, warnings: Warnings) -> None:
        """Add the warnings about the variables that were replaced so far."""
        for name, location in self.unset:
            warnings.add(location, name, "is not set: using an empty string", noun="variable")

    def check_required(self) -> None:
        """Raise InvalidStackFile naming all the required variables that have no value."""
        raise_together(self._missing)

    def tree(self, node: Node) -> Node:
        """Return the node with every value below it interpolated. Raises InvalidStackFile."""
        if isinstance(node, Scalar):
            if "$" not in node.text:
                return node
            plain_dollars = self._plain_dollars
            parts, gaps = self._parts(node.text, node.location)
            if gaps and self._plain_dollars > plain_dollars and not self._is_exact:
                # Compose would cut `$abc` off a password hash such as `$2y$05$abc`.
                message = f"invalid interpolation: a literal dollar sign beside the unset variable {self.unset[-1][0]}"
                raise failure(node.location, message, _REMEDY)
            # A substituted value is text; the reader of the key converts it if it needs a number.
            return replace(node, text="".join(parts), is_plain=False, gaps=gaps)
        if isinstance(node, Sequence):
            return Sequence(tuple(self.tree(item) for item in node.items), node.location)
        return Table({key: self.tree(value) for key, value in node.entries.items()}, node.keys, node.location)

    def text(self, text: str, location: FilePosition, depth: int = 0, *, is_lenient: bool = False) -> str:
        """Return `text` with its variables replaced. In lenient mode, a dollar sign need not start a variable."""
        return "".join(self._parts(text, location, depth, is_lenient=is_lenient)[0])

    def _parts(
        self, text: str, location: FilePosition, depth: int = 0, *, is_lenient: bool = False
    ) -> tuple[list[str], tuple[int, ...]]:
        """Return the text's parts, and the offsets at which an unset variable expanded to nothing."""
        if depth > _NESTING_MAX:
            raise failure(location, "variables nested too deeply", _REMEDY)
        # With a literal dollar sign present, only `${...}` is a variable: `$05$abc` does not expand `$abc`.
        has_plain_dollars = is_lenient and not self._is_exact and _PLAIN_DOLLAR.search(text) is not None
        result: list[str] = []
        gaps: list[int] = []
        position = length = 0
        while (dollar := text.find("${" if has_plain_dollars else "$", position)) >= 0:
            result.append(text[position:dollar])
            unset = len(self.unset)
            value, position = self._variable(text, dollar + 1, location, depth)
            self._added_characters += len(value)
            if self._added_characters > EXPANDED_CHARACTERS_MAX:
                message = f"the variables up to here expand to more than {EXPANDED_CHARACTERS_MAX:,} characters"
                raise failure(location, message, "Move long values into configs or secrets.")
            length += len(result[-1])
            if len(self.unset) > unset:
                gaps.append(length)
            result.append(value)
            length += len(value)
        return [*result, text[position:]], tuple(gaps)

    def _variable(self, text: str, start: int, location: FilePosition, depth: int) -> tuple[str, int]:
        """Return the value of what follows the dollar sign, and where it ends."""
        if text.startswith("$", start):
            return "$", start + 1
        if text.startswith("{", start):
            end = _closing_brace(text, start + 1)
            if end < 0:
                raise failure(location, f"invalid interpolation: ${text[start:]} has no closing brace", _REMEDY)
            return self._braced(text[start + 1 : end], location, depth), end + 1
        match = _NAME.match(text, start)
        if match is None:
            self._plain_dollars += 1
            return "$", start
        return self._value_or_warning(match[0], location), match.end()

    def _braced(self, expression: str, location: FilePosition, depth: int) -> str:
        match = _NAME.match(expression)
        if match is None:
            raise failure(location, f"invalid interpolation: ${{{expression}}}", _REMEDY)
        name, rest = match[0], expression[match.end() :]
        if not rest:
            return self._value_or_warning(name, location)
        value = self._environment.get(name)
        allows_empty = not rest.startswith(":")
        operator, argument = rest[: 1 if allows_empty else 2], rest[1 if allows_empty else 2 :]
        is_set = value is not None and (allows_empty or value != "")
        if operator in ("-", ":-"):
            if is_set and value is not None:
                return value
            return self.text(argument, location, depth + 1, is_lenient=True)
        if operator in ("+", ":+"):
            return self.text(argument, location, depth + 1, is_lenient=True) if is_set else ""
        if operator in ("?", ":?"):
            if is_set and value is not None:
                return value
            reason = self.text(argument, location, depth + 1, is_lenient=True)
            state = "not set" if value is None else "empty"
            message = f"required variable {name} is {state}{f': {reason}' if reason else ''}"
            self._missing.append(failure(location, message, _UNSET_REMEDY))
            return ""
        raise failure(location, f"invalid interpolation: ${{{expression}}}", _REMEDY)

    def _value_or_warning(self, name: str, location: FilePosition) -> str:
        value = self._environment.get(name)
        if value is None:
            self.unset.append((name, location))
            return ""
        return value


def _closing_brace(text: str, start: int) -> int:
    depth = 1
    for position in range(start, len(text)):
        if text.startswith("${", position):
            depth += 1
        elif text[position] == "}":
            depth -= 1
            if depth == 0:
                return position
    return -1
