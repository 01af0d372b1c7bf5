"""The `filters` of an API query, and `--filter` of the CLI.

The values of one key are alternatives, but all labels must match. A key that is not given matches everything.
"""

import re
from collections.abc import Mapping

from msgspec import Struct

from pyswarm.common.values.patterns import SLOW_PATTERN_REMEDY, may_be_slow
from pyswarm.proto.errors import InvalidArgument


class Filters(Struct, frozen=True):
    by_key: Mapping[str, tuple[str, ...]] = {}

    def __contains__(self, key: str) -> bool:
        return key in self.by_key

    def values(self, key: str) -> tuple[str, ...]:
        return self.by_key.get(key, ())

    def with_value(self, key: str, value: str) -> "Filters":
        return Filters({**self.by_key, key: (*self.values(key), value)})

    def exact(self, key: str, *candidates: str) -> bool:
        """Return whether one of the candidates equals one of the filter's values."""
        return key not in self.by_key or any(candidate in self.by_key[key] for candidate in candidates)

    def prefix(self, key: str, *candidates: str) -> bool:
        """Whether one of the candidates begins with one of the values."""
        return key not in self.by_key or any(candidate.startswith(self.by_key[key]) for candidate in candidates)

    def substring(self, key: str, *candidates: str) -> bool:
        """Whether one of the values is a substring of one of the candidates."""
        return key not in self.by_key or any(value in text for value in self.by_key[key] for text in candidates)

    def pattern(self, key: str, *candidates: str) -> bool:
        """Like `substring`, with values as regular expressions. An invalid one matches only itself, as in Docker."""
        return self.exact(key, *candidates) or any(
            _regex_matches(regex, text) for regex in self.by_key[key] for text in candidates
        )

    def labels(self, labels: Mapping[str, str], key: str = "label") -> bool:
        """Whether all `label` filters (`name` or `name=value`) match, and not all `label!` filters do."""
        excluded = self.values(key + "!")
        if excluded and all(_has_label(labels, label) for label in excluded):
            return False
        return all(_has_label(labels, label) for label in self.values(key))

    def flag(self, key: str) -> bool | None:
        """Return the value of a boolean filter such as `dangling`, or None if it is not given."""
        booleans = {_BOOLEANS.get(value.lower()) for value in self.values(key)}
        if None in booleans or len(booleans) > 1:
            raise InvalidArgument(f"Invalid filter '{key}={','.join(self.by_key[key])}'", remedy="Write true or false.")
        return booleans.pop() if booleans else None


_BOOLEANS = {"true": True, "1": True, "false": False, "0": False}


def _has_label(labels: Mapping[str, str], label_filter: str) -> bool:
    name, has_value, value = label_filter.partition("=")
    return name in labels and (not has_value or labels[name] == value)


def _regex_matches(pattern: str, text: str) -> bool:
    if may_be_slow(pattern):
        raise InvalidArgument(f"Invalid filter: the pattern {pattern!r} may take too long", remedy=SLOW_PATTERN_REMEDY)
    try:
        return re.search(pattern, text) is not None
    except (re.error, RecursionError, OverflowError):
        return False
