"""The step counter for complexity tests counts lines, regex matching, and methods that scan a whole collection."""

import re
from collections.abc import Callable
from functools import partial

import pytest
from lib.complexity.growth import TooManySteps, growth, steps_of
from lib.complexity.regex_steps import Counted


def each_with_each(size: int) -> None:
    things = range(size)
    _ = [one for one in things for other in things if one == other]


def each_looked_up(size: int) -> None:
    things = list(range(size))
    for thing in things:
        things.index(thing)


def each_brace_to_the_end(size: int) -> None:
    re.findall(r"\{(.*?)\}", "{" * size)


@pytest.mark.long
@pytest.mark.parametrize(
    ("work", "least", "most"),
    [
        pytest.param(lambda size: list(map(str, range(size))), 0.95, 1.01, id="one call into C"),
        pytest.param(lambda size: [str(n) for n in range(size)], 0.95, 1.01, id="in proportion"),
        pytest.param(each_with_each, 1.95, 2.01, id="each with each"),
        pytest.param(each_looked_up, 1.9, 2.01, id="a list that is searched for each"),
        pytest.param(each_brace_to_the_end, 1.9, 2.01, id="a pattern that looks to the end from each place"),
    ],
)
def test_growth_is_detected(work: Callable[[int], object], least: float, most: float) -> None:
    assert least <= growth(lambda size: partial(work, size), sizes=(100, 300, 900)) <= most


@pytest.mark.long
def test_endless_work_is_aborted() -> None:
    with pytest.raises(TooManySteps):
        steps_of(lambda: re.fullmatch("(?:[-_]*[a-z]+)*", "a" * 30 + "."), most=100_000)


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        ("a(b|c)*?d{2,3}", "xabcbddd"),
        (r"(?:\.\w++)+(?=;)", "..ab.cd;"),
        (r"^[^,]*,(?!x)$", "ab,\n"),
        ("(?:-?[0-9]{1,3})+$", "12-34567"),
    ],
)
def test_patterns_still_match(pattern: str, text: str) -> None:
    steps: list[int] = []
    counted, plain = Counted(re.compile(pattern), steps.append), re.compile(pattern)
    assert counted.search(text).span() == plain.search(text).span()  # type: ignore[union-attr]
    assert [found.span() for found in counted.finditer(text)] == [found.span() for found in plain.finditer(text)]
    assert sum(steps) > len(text) / 2
