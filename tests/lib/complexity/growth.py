"""Measure how work grows with input size. It counts steps instead of time, so machine load does not matter.


    assert growth(lambda size: partial(parse_reference, "a/" * size)) <= GROWTH_MAX

A step is an executed line of Python, also within a comprehension. A C method that scans its whole object (`list.index`,
`str.split`) counts as the object's length, and a regular expression as the characters it tries. Not counted: `in` on a
list, `str.find` (which may begin anywhere), slices, and concatenation of strings and tuples.
"""

import re
import sys
from collections.abc import Callable, Iterator, Sequence, Sized
from contextlib import contextmanager
from itertools import pairwise
from math import log, log10
from types import FrameType
from typing import Any, Final

from lib.complexity.regex_steps import Counted

GROWTH_MAX: Final = log10(13)
"""Ten times the work takes at most thirteen times the steps."""

SIZES: Final = (1_000, 3_000, 10_000)
STEPS_MAX: Final = 5_000_000
"""Work that takes more steps has already failed and is aborted."""

STEPS_LEAST: Final = 4

_GOING_THROUGH = frozenset(
    """copy count extend index insert join partition remove replace reverse rpartition rsplit sort
    split splitlines strip lstrip rstrip lower upper casefold encode decode difference intersection union""".split()  # noqa: SIM905
)
"""Methods of texts, lists and sets that look at, or copy, all there is."""


class TooManySteps(AssertionError):
    """The work was given up."""


def growth(
    work: Callable[[int], Callable[[], object]], sizes: Sequence[int] = SIZES, *, most: int = STEPS_MAX
) -> float:
    """Return the exponent with which the steps grow: 1 is in proportion, 2 with the square.

    `work` makes what is counted, for a size; what it prepares is not counted. Of the exponents between one size and the
    next the largest counts. Each thing counts as a few steps at least: what is refused unread at one size and read at
    the next has not grown.
    """
    steps = [max(steps_of(work(size), most=most), size * STEPS_LEAST) for size in sizes]
    return max(
        log(after / before) / log(larger / size)
        for (size, larger), (before, after) in zip(pairwise(sizes), pairwise(steps), strict=True)
    )


def steps_of(work: Callable[[], object], *, most: int = STEPS_MAX) -> int:
    """Return how many steps `work` takes. Raises TooManySteps after `most`."""
    taken = 0

    def count(steps: int) -> None:
        nonlocal taken
        taken += steps
        if taken > most:
            raise TooManySteps(f"more than {most:,} steps")

    def trace(_frame: FrameType, _event: str, _arg: Any) -> Any:
        nonlocal taken
        taken += 1  # not through `count`: this runs for every line
        if taken > most:
            count(0)
        return trace

    def profile(_frame: FrameType, event: str, arg: Any) -> None:
        if event == "c_call" and arg.__name__ in _GOING_THROUGH and isinstance(arg.__self__, Sized):
            count(len(arg.__self__))

    with _patterns_counted(count):
        before = sys.gettrace(), sys.getprofile()
        sys.setprofile(profile)
        sys.settrace(trace)
        try:
            work()
        finally:
            sys.settrace(before[0])
            sys.setprofile(before[1])
    return taken


@contextmanager
def _patterns_counted(count: Callable[[int], None]) -> Iterator[None]:
    """Count the steps of the product's regular expressions, both module-level and inline ones."""
    compiled = re._compile  # type: ignore[attr-defined]
    places = [
        (module.__dict__, name, value)
        for path, module in list(sys.modules.items())
        if path.startswith("pyswarm.")
        for name, value in list(vars(module).items())
        if isinstance(value, re.Pattern)
    ]
    for names, name, pattern in places:
        names[name] = Counted(pattern, count)
    re._compile = lambda pattern, flags: Counted(compiled(pattern, flags), count)  # type: ignore[attr-defined]
    try:
        yield
    finally:
        re._compile = compiled  # type: ignore[attr-defined]
        for names, name, pattern in places:
            names[name] = pattern
