"""No regular expression in the source has nested quantifiers, which cause catastrophic backtracking.

`(?:[-_]*[a-z]+)*` can split a word in many ways, and tries them all before it fails: each further letter doubles the
time. Where one repeat must be nested in another, the inner one is possessive (`[a-z]++`), which is what a name between
dots needs anyway.
"""

import ast
from collections.abc import Iterator
from re import _constants as kinds
from re import _parser as parser
from typing import Any

import pytest
from lib.source_checks.source import calls, product_files

FUNCTIONS = ("compile", "match", "fullmatch", "search", "split", "sub", "subn", "findall", "finditer")

USER_PATTERN_FILES = (
    "cli/view/containers/container_rows.py",
    "common/docker_api/filters.py",
    "common/values/patterns.py",
)
"""`--filter name=PATTERN` and `env-regex`: matched in the caller's own process, or rejected if it may take long."""


@pytest.mark.long
def test_no_pattern_has_nested_repeats() -> None:
    patterns = {
        f"{file}:{call.lineno}": call.args[0]
        for file in product_files()
        for name, call in calls(file)
        if name in {f"re.{function}" for function in FUNCTIONS} and not str(file).endswith(USER_PATTERN_FILES)
    }
    assert patterns
    assert [where for where, written in patterns.items() if list(_repeated_repeats(_parsed(written)))] == []


@pytest.mark.parametrize(
    ("pattern", "count"),
    [
        pytest.param("(?:[-_]*[a-z]+)*", 2, id="two ways to cut a word"),
        pytest.param("(?:x(?:a|b+))*", 1, id="inside of a branch"),
        pytest.param("(?:(?=a*b).)*", 1, id="inside of a look ahead"),
        pytest.param("(?:a*)*", 1, id="what may be empty, without end"),
        pytest.param("(?:[-_]*+[a-z]++)*", 0, id="what is taken is kept"),
        pytest.param("(?:[a-z]{3}:)*", 0, id="a fixed number can be cut in one way"),
        pytest.param("(?:a+)?b*", 0, id="one after the other"),
    ],
)
def test_nested_repeats_are_detected(pattern: str, count: int) -> None:
    assert len(list(_repeated_repeats(parser.parse(pattern)))) == count


def _parsed(written: ast.expr) -> parser.SubPattern:
    """Return the parsed pattern. It must be written where it is used, so that this test can read it."""
    return parser.parse(ast.literal_eval(written))


def _repeated_repeats(pattern: parser.SubPattern, *, is_repeated: bool = False) -> Iterator[str]:
    """Yield each repeat that may take more or less each time it is repeated."""
    for kind, details in pattern.data:
        if kind in (kinds.MAX_REPEAT, kinds.MIN_REPEAT):
            least, most, inner = details
            repeats = most > 1
            if is_repeated and repeats and least != most:
                yield f"{kind} {least}..{most}"
            yield from _repeated_repeats(inner, is_repeated=is_repeated or repeats)
        elif kind is kinds.POSSESSIVE_REPEAT:
            # With more than one character to repeat, Python 3.11.2 matches wrongly (gh-106052).
            if details[2].getwidth() != (1, 1):
                yield f"{kind} of more than a character"
        else:
            for inner in _patterns_in(details):
                yield from _repeated_repeats(inner, is_repeated=is_repeated)


def _patterns_in(details: Any) -> Iterator[parser.SubPattern]:
    if isinstance(details, parser.SubPattern):
        yield details
    elif isinstance(details, list | tuple):
        for detail in details:
            yield from _patterns_in(detail)
