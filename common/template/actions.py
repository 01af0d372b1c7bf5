"""Find the `{{ }}` actions of a template in linear time (pure).

Braces inside quotes, backquotes or a comment do not close an action. As in Go, `{{- ` and ` -}}` trim the white space
next to it.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

_COMMENT = re.compile(r"(?:-\s)?\s*/\*")
_QUOTE_OR_END = re.compile(r"""["`]|\}\}""")
_QUOTED = re.compile(r'"[^"\\]*+(?:\\.[^"\\]*+)*"|`[^`]*`', re.DOTALL)


class Action(NamedTuple):
    """`inner` is the stripped text between the braces; `start` and `end` are the positions of the braces."""

    start: int
    end: int
    inner: str
    trims_before: bool
    trims_after: bool


def actions_in(template: str) -> Iterator[Action]:
    """Yield the actions, stopping at the first one that is not closed."""
    end = 0
    while (start := template.find("{{", end)) >= 0:
        close = _closing(template, start + 2)
        if close < 0:
            return
        end = close + 2
        inner = template[start + 2 : close]
        trims_before = inner[:1] == "-" and inner[1:2].isspace()
        inner = inner[2:] if trims_before else inner
        trims_after = inner[-1:] == "-" and inner[-2:-1].isspace()
        inner = inner[:-2] if trims_after else inner
        yield Action(start, end, inner.strip(), trims_before, trims_after)


def split_at_quotes(action: str) -> Iterator[tuple[str, str]]:
    """Yield the text of a closed action as pairs: what precedes a string constant, and that constant."""
    position = 0
    for quoted in _QUOTED.finditer(action):
        yield action[position : quoted.start()], quoted[0]
        position = quoted.end()
    yield action[position:], ""


def _closing(template: str, at: int) -> int:
    """Return the position of the braces that close the action whose content starts at `at`, or -1."""
    comment = _COMMENT.match(template, at)
    if comment:
        at = template.find("*/", comment.end())
        return template.find("}}", at) if at >= 0 else -1
    while match := _QUOTE_OR_END.search(template, at):
        if match[0] == "}}":
            return match.start()
        quoted = _QUOTED.match(template, match.start())
        if quoted is None:
            return -1
        at = quoted.end()
    return -1
