"""Count the steps that a regular expression takes on a text, which tracing cannot see because they run in C.

A small backtracking matcher walks the same tree as Python's, in the same order, and counts. `Counted` stands in for a
compiled pattern: it counts, then delegates to the real one and returns its result.
"""

import re
import sys
from collections.abc import Callable, Iterator
from functools import cache
from re import _compiler as compiler
from re import _constants as kinds
from re import _parser as parser
from typing import Any

Count = Callable[[int], None]
Part = re.Pattern[str] | re.Pattern[bytes]


class Counted:
    """A compiled pattern that reports its steps to `count` before it matches."""

    def __init__(self, pattern: Part, count: Count) -> None:
        self._pattern, self._count = pattern, count
        self._program = _program(pattern)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._pattern, name)

    def match(self, text: Any, pos: int = 0) -> Any:
        self._run(text, pos)
        return self._pattern.match(text, pos)

    def fullmatch(self, text: Any, pos: int = 0) -> Any:
        self._run(text, pos, is_whole=True)
        return self._pattern.fullmatch(text, pos)

    def search(self, text: Any, pos: int = 0) -> Any:
        self._look(text, pos)
        return self._pattern.search(text, pos)

    def finditer(self, text: Any, pos: int = 0, endpos: int | None = None) -> Iterator[Any]:
        text = text[:endpos]
        while pos <= len(text):
            self._look(text, pos)
            found = self._pattern.search(text, pos)
            if found is None:
                return
            yield found
            pos = found.end() + (found.end() == found.start())

    def findall(self, text: Any) -> Any:
        list(self.finditer(text))
        return self._pattern.findall(text)

    def sub(self, put: Any, text: Any, count: int = 0) -> Any:
        list(self.finditer(text))
        return self._pattern.sub(put, text, count)

    def split(self, text: Any, maxsplit: int = 0) -> Any:
        list(self.finditer(text))
        return self._pattern.split(text, maxsplit)

    def _look(self, text: Any, pos: int) -> None:
        while pos <= len(text) and not self._run(text, pos):
            pos += 1

    def _run(self, text: Any, pos: int, *, is_whole: bool = False) -> bool:
        """Return whether the text matches from `pos` on. The matcher's own lines are hidden from the line counter."""
        watching = sys.gettrace(), sys.getprofile()
        sys.setprofile(None)
        sys.settrace(None)
        try:
            return self._matches(text, pos, is_whole=is_whole)
        finally:
            sys.setprofile(watching[1])
            sys.settrace(watching[0])

    def _matches(self, text: Any, pos: int, *, is_whole: bool) -> bool:
        program = self._program
        waiting = [(0, pos)]
        steps = 0
        while waiting:
            at, pos = waiting.pop()
            while True:
                steps += 1
                if steps >= 1000:
                    self._count(steps)
                    steps = 0
                kind, details = program[at]
                if kind == "fork":
                    first, *others = details
                    waiting.extend((other, pos) for other in reversed(others))
                    at = first
                elif kind == "go":
                    at = details
                elif kind == "end":
                    if is_whole and pos < len(text):
                        break
                    self._count(steps)
                    return True
                elif kind == "all":
                    start = pos
                    while (end := details(text, pos)) is not None:
                        pos = end
                    steps += pos - start
                    at += 1
                elif (end := details(text, pos)) is None:
                    break
                else:
                    pos, at = end, at + 1
        self._count(steps)
        return False


Program = list[tuple[str, Any]]


@cache
def _program(pattern: Part) -> Program:
    """Return the pattern as a list: take something, go on elsewhere, or fork into ways, the best first."""
    tree = parser.parse(pattern.pattern, pattern.flags & ~re.DEBUG)  # type: ignore[arg-type]
    program: Program = []
    _add(tree, tree.state, program)
    program.append(("end", None))
    return program


def _add(tree: Any, state: Any, program: Program) -> None:
    for kind, details in tree:
        if kind is kinds.SUBPATTERN:
            _add(details[3], state, program)
        elif kind is kinds.BRANCH:
            _add_branches(details[1], state, program)
        elif kind in (kinds.MAX_REPEAT, kinds.MIN_REPEAT):
            _add_repeat(*details, state, program, is_greedy=kind is kinds.MAX_REPEAT)
        elif kind is kinds.POSSESSIVE_REPEAT and details[1] is kinds.MAXREPEAT:
            least, _, inner = details
            for _ in range(least):
                _add(inner, state, program)
            program.append(("all", _taker(inner[0], state)))
        else:
            program.append(("take", _taker((kind, details), state)))


def _add_branches(branches: Any, state: Any, program: Program) -> None:
    fork = len(program)
    program.append(("fork", None))
    starts, ends = [], []
    for branch in branches:
        starts.append(len(program))
        _add(branch, state, program)
        ends.append(len(program))
        program.append(("go", None))
    program[fork] = ("fork", starts)
    for end in ends:
        program[end] = ("go", len(program))


def _add_repeat(least: int, most: Any, inner: Any, state: Any, program: Program, *, is_greedy: bool) -> None:
    for _ in range(least):
        _add(inner, state, program)
    is_endless = most is kinds.MAXREPEAT
    assert not is_endless or inner.getwidth()[0], "what may be empty is repeated without end"
    forks = []
    for _ in range(1 if is_endless else most - least):
        forks.append(len(program))
        program.append(("fork", None))
        _add(inner, state, program)
    if is_endless:
        program.append(("go", forks[0]))
    for fork in forks:
        ways = (fork + 1, len(program))
        program[fork] = ("fork", ways if is_greedy else ways[::-1])


def _taker(item: Any, state: Any) -> Callable[[Any, int], int | None]:
    """Return what takes one character, or looks at the place alone: where it ends, or None."""
    alone = compiler.compile(parser.SubPattern(state, [item]), state.flags)

    def take(text: Any, pos: int) -> int | None:
        found = alone.match(text, pos)
        return None if found is None else found.end()

    return take
