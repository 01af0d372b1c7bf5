"""Check users' regular expressions before a daemon runs them (pure).

Docker's regular expressions match in linear time. Python's engine backtracks, and a slow pattern would block the
daemon's event loop.
"""

import re
from typing import Final

from pyswarm.proto.errors import InvalidArgument

_MATCHED_CHARACTERS_MAX: Final = 128
_REPEATS_MAX: Final = 3
_CHOICES_MAX: Final = 8
_GROUP_REPEATED: Final = re.compile(r"\)\s*[*+{#]")

SLOW_PATTERN_REMEDY: Final = (
    f"Do not repeat a group, and use at most {_REPEATS_MAX} of * + {{ and {_CHOICES_MAX} of ? (."
)


def checked_pattern(pattern: str) -> str:
    """Return a pattern for `name_matches`. Raises InvalidArgument if it is invalid, or may be slow."""
    if may_be_slow(pattern):
        raise InvalidArgument(f"the pattern {pattern!r} may take too long to match", remedy=SLOW_PATTERN_REMEDY)
    try:
        re.compile(pattern)
    except (re.error, OverflowError) as error:
        raise InvalidArgument(f"invalid regular expression {pattern!r}: {error}", remedy="Correct it.") from error
    return pattern


def name_matches(pattern: str, name: str) -> bool:
    """Search a name for a checked pattern. The end of a very long name is ignored, to bound backtracking."""
    return re.search(pattern, name[:_MATCHED_CHARACTERS_MAX]) is not None


def may_be_slow(pattern: str) -> bool:
    repeats, choices = sum(map(pattern.count, "*+{")), sum(map(pattern.count, "?("))
    return repeats > _REPEATS_MAX or choices > _CHOICES_MAX or _GROUP_REPEATED.search(pattern) is not None
