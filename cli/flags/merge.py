"""Apply `-add` and `-rm` flags to a list in a spec (pure)."""

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, TypeVar

T = TypeVar("T")

Flags = Mapping[str, Any]
"""Maps each option's `key` to its value, which is None or () if the option was not given."""


def merged(
    values: Iterable[T], added: Iterable[T], removed: Iterable[Hashable], identity: Callable[[T], Hashable]
) -> tuple[T, ...]:
    """Return the values with removals and replacements applied, followed by the new values.

    A replaced value keeps its position, so adding a value that is already present changes nothing and restarts no task.
    """
    new, removed_keys = list(added), set(removed)
    added_by_key = {identity(value): value for value in new}
    replaced_keys: set[Hashable] = set()
    result: list[T] = []
    for value in values:
        key = identity(value)
        if key in added_by_key:
            if key not in replaced_keys:
                result.append(added_by_key[key])
            replaced_keys.add(key)
        elif key not in removed_keys:
            result.append(value)
    return (*result, *(value for value in new if identity(value) not in replaced_keys))


def merged_versions(
    values: Sequence[T], added: Sequence[T], removed: Iterable[str], name_of: Callable[[T], str]
) -> tuple[T, ...]:
    """Like `merged`, for secrets and configs: a name such as `key` also matches its current version, `key.2`."""
    existing = {name_of(value) for value in values}
    requested = {*removed, *(name_of(value) for value in added)}
    versions = {name for name in existing if (base := version_of(name)) in requested and base not in existing}
    return merged(values, added, requested | versions, name_of)


def version_of(name: str) -> str:
    """Return `key` for `key.2`, or "" if the name has no version suffix."""
    base, _, number = name.rpartition(".")
    return base if number.isascii() and number.isdecimal() else ""


def added_by(flags: Mapping[str, Sequence[str]], name: str) -> tuple[str, ...]:
    """Return the values of a list's flag, which is `--NAME` in create and `--NAME-add` in update."""
    return (*flags.get(name, ()), *flags.get(f"{name}_add", ()))
