"""Expand quotes, escapes and variables in the words of a Dockerfile: `$a`, `${a}`, `${a:-b}` and similar forms."""

import re
from collections.abc import Mapping

from pyswarm.common.dockerfile.budget import Budget
from pyswarm.common.dockerfile.location import InvalidDockerfile, SourceLocation
from pyswarm.common.dockerfile.trimming import replaced, steps_to_match, trimmed

LENGTH_MAX = 1 << 20
"""The limit on an expanded word: `ENV a=$a$a` doubles it with each line."""
_DEPTH_MAX = 32
_NAME = re.compile(r"\d+|[@*#?\-$!]|\w*")
_QUOTED = re.compile(r"""\\(.)|['"]""")
_OPERATORS_REMEDY = (
    "Supported forms: ${a:-b}, ${a:+b}, ${a:?b}, each also without the colon, ${a#b}, ${a%b} and ${a/b/c}."
)


def unquoted(word: str) -> str:
    """Return a word without its quotes; variables stay."""
    return _QUOTED.sub(lambda match: match[1] or "", word)


def expand(
    word: str,
    variables: Mapping[str, str],
    place: SourceLocation,
    escape: str = "\\",
    *,
    budget: Budget,
    quotes: bool = True,
) -> str:
    """Return the expanded word. With `quotes=False`, as in a heredoc, quotes are ordinary characters.

    Raises InvalidDockerfile.
    """
    if not any(letter in word for letter in ("$", "'", '"', escape)):
        return word
    budget.charge_steps(len(word), place)
    return _Reader(word, variables, place, escape, quotes, budget).until("")


class _Reader:
    def __init__(
        self, text: str, variables: Mapping[str, str], place: SourceLocation, escape: str, quotes: bool, budget: Budget
    ) -> None:
        self._budget = budget
        self._text = text
        self._variables = variables
        self._place = place
        self._escape = escape
        self._quotes = quotes
        self._at = 0
        self._depth = 0
        self._length = 0

    def _next(self) -> str:
        self._at += 1
        return self._text[self._at - 1 : self._at]

    def _peek(self) -> str:
        return self._text[self._at : self._at + 1]

    def _error(self, message: str, remedy: str, start: int) -> InvalidDockerfile:
        return self._place.error(message, remedy, self._text[start : start + 12].partition("\n")[0])

    def until(self, end: str, start: int = 0, *, is_pattern: bool = False) -> str:
        """Read up to the character `end`, or to the end of the text. A pattern keeps its escapes."""
        parts = []
        while (letter := self._next()) != end:
            if not letter:
                raise self._error(f"missing '{end}' in a variable", "Close it, or write \\$ for a dollar sign.", start)
            if letter == "$":
                parts.append(self._variable())
            elif letter == self._escape:
                parts.append("\\" + self._next() if is_pattern else self._next())
            elif letter in "'\"" and self._quotes:
                parts.append(self._quoted(letter))
            else:
                parts.append(letter)
        return "".join(parts)

    def _quoted(self, quote: str) -> str:
        parts, start = [], self._at - 1
        while (letter := self._next()) != quote:
            if not letter:
                raise self._error(f"the quote {quote} is not closed", f"Close it, or write \\{quote}.", start)
            if quote == '"' and letter == "$":
                parts.append(self._variable())
            elif quote == '"' and letter == self._escape and self._peek() in ('"', "$", self._escape):
                parts.append(self._next())
            else:
                parts.append(letter)
        return "".join(parts)

    def _name(self) -> str:
        match = _NAME.match(self._text, self._at)
        assert match is not None, "a name may be empty"
        self._at = match.end()
        return match[0]

    def _variable(self) -> str:
        start = self._at - 1
        if self._peek() == "{":
            self._depth += 1
            if self._depth > _DEPTH_MAX:
                raise self._error(
                    f"variables are nested more than {_DEPTH_MAX} deep", "Move a part of it into an ARG.", start
                )
            self._at += 1
            value = self._braced(start)
            self._depth -= 1
        else:
            name = self._name()
            value = self._variables.get(name, "") if name else "$"
        self._length += len(value)
        if self._length > LENGTH_MAX:
            raise self._error(f"a word becomes longer than {LENGTH_MAX} characters", "Put it into a file.", start)
        self._budget.charge_texts((value,), self._place)
        return value

    def _braced(self, start: int) -> str:
        name = self._name()
        operator = self._next()
        if not operator:
            raise self._error("missing '}' in a variable", "Close it, or write \\$ for a dollar sign.", start)
        if not name:
            raise self._error("bad substitution: the variable has no name", "Write ${name}.", start)
        value = self._variables.get(name, "")
        if operator == "}":
            return value
        if operator in "#%/":
            return self._trim_or_replace(value, operator, start)
        is_set = bool(value) if operator == ":" else name in self._variables
        operator = self._next() if operator == ":" else operator
        if operator not in ("-", "+", "?"):
            raise self._error(f"unsupported modifier ({operator}) in substitution", _OPERATORS_REMEDY, start)
        word = self.until("}", start)
        if operator == "?" and not is_set:
            reason = word or ("is not allowed to be empty" if name in self._variables else "is not allowed to be unset")
            raise self._error(f"{name}: {reason}", f"Give it a value: --build-arg {name}=VALUE.", start)
        if operator == "+":
            return word if is_set else ""
        return value if is_set else word

    def _trim_or_replace(self, value: str, operator: str, start: int) -> str:
        is_doubled = self._peek() == operator
        self._at += is_doubled
        pattern = self.until("/" if operator == "/" else "}", start, is_pattern=True)
        self._budget.charge_steps(2 * len(pattern), self._place)
        self._budget.charge_steps(steps_to_match(value, pattern, is_anchored=operator != "/"), self._place)
        if operator != "/":
            return trimmed(value, pattern, at_end=operator == "%", longest=is_doubled)
        replacement = self.until("}", start)
        if len(replacement) * (len(value) if is_doubled else 1) > LENGTH_MAX * 16:
            raise self._error(f"a word may become longer than {LENGTH_MAX} characters", "Put it into a file.", start)
        return replaced(value, pattern, replacement, everywhere=is_doubled)
