"""Merge several Compose files into one tree, key by key; the later file wins.

Mappings are merged, lists are joined without duplicates, and a command or a network's subnets are replaced whole. Ports
and mounts are joined here; `drop_replaced` drops overridden ones after they have been parsed. Steps of `pre_start` are
merged if they have the same name.
"""

from collections import abc
from collections.abc import Callable, Hashable, Iterable
from typing import TypeVar

from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table

T = TypeVar("T")

_REPLACED_KEYS = frozenset({"command", "entrypoint", "test", "pre_stop", "canary", "config"})
_PAIRS = frozenset({"environment", "labels", "sysctls"})
_LISTS = frozenset({"env_file", "dns", "dns_search"})
"""Lists that may also be written as a single value."""
_BY_NAME = _PAIRS | {"services", "secrets", "configs", "volumes", "depends_on", "networks", "driver_opts", "sidecars"}
"""Mappings whose keys the author chose: a service may be called `test`, and is merged like any other."""


def merge_tables(base: Table, later: Table, *, has_names: bool = False) -> Table:
    """Merge two mappings. Nothing is validated here, since each value keeps its position for later errors.

    With `has_names` the keys are user-chosen names, which do not affect how their values merge.
    """
    entries = dict(base.entries)
    keys = dict(base.keys)
    for key, value in later.entries.items():
        entries[key] = _merged("" if has_names else key, entries[key], value) if key in entries else value
        keys[key] = later.keys[key]
    return Table(entries, keys, later.location)


def _merged(key: str, base: Node, later: Node) -> Node:
    if isinstance(later, Scalar) and later.is_null and not isinstance(base, Scalar):
        return base
    if key in _REPLACED_KEYS:
        return later
    if key in _PAIRS:
        base, later = as_table(base), as_table(later)
    if key in _LISTS:
        base, later = as_list(base), as_list(later)
    if key in ("depends_on", "networks") and Table in (type(base), type(later)):
        base, later = as_table(base), as_table(later)
    if isinstance(base, Table) and isinstance(later, Table):
        if _replaces(key, base, later):
            return later
        return merge_tables(base, later, has_names=key in _BY_NAME)
    if isinstance(base, Sequence) and isinstance(later, Sequence):
        if key == "pre_start":
            return _merged_steps(base, later)
        later_texts = {item.text for item in later.items if isinstance(item, Scalar)}
        remaining = tuple(item for item in base.items if not (isinstance(item, Scalar) and item.text in later_texts))
        return Sequence(remaining + later.items, later.location)
    return later


def _merged_steps(base: Sequence, later: Sequence) -> Sequence:
    """Merge each later step into the step of that name, which keeps its place, and append the others."""
    steps = list(base.items)
    indexes = {name: index for index, step in enumerate(steps) if (name := _step_name(step))}
    for step in later.items:
        index = indexes.pop(_step_name(step), None)
        if index is None:
            steps.append(step)
        else:
            steps[index] = _merged("", steps[index], step)
    return Sequence(tuple(steps), later.location)


def _step_name(step: Node) -> str:
    name = step.entries.get("name") if isinstance(step, Table) else None
    return name.text if isinstance(name, Scalar) and not name.is_null else ""


def _replaces(key: str, base: Table, later: Table) -> bool:
    """Whether `later` replaces `base` entirely: it selects another log driver, or disables the health check."""
    if key == "logging":
        drivers = [driver.text for t in (base, later) if isinstance(driver := t.entries.get("driver"), Scalar)]
        return len(drivers) == 2 and drivers[0] != drivers[1]
    disable = later.entries.get("disable")
    is_disabled = isinstance(disable, Scalar) and disable.text.lower() == "true"
    return key in ("healthcheck", "readiness") and is_disabled and len(later.entries) == 1


def as_table(node: Node) -> Node:
    """Return a `- NAME=value` list as a mapping, so that both forms merge. Other nodes are returned unchanged."""
    if not isinstance(node, Sequence) or not all(isinstance(item, Scalar) for item in node.items):
        return node
    entries: dict[str, Node] = {}
    keys = {}
    for item in node.items:
        assert isinstance(item, Scalar)
        name, equals, value = item.text.partition("=")
        entries[name] = Scalar(value, item.location, is_plain=not equals)
        keys[name] = item.location
    return Table(entries, keys, node.location)


def as_list(node: Node) -> Node:
    return Sequence((node,), node.location) if isinstance(node, Scalar) and not node.is_null else node


def drop_replaced(entries: abc.Sequence[tuple[Node, T]], identity: Callable[[T], Hashable]) -> tuple[T, ...]:
    """Drop each entry whose identity also appears in a later file. An identity of None matches nothing.

    Two such entries in one file are a mistake, and are left for validation to refuse.
    """
    return drop_replaced_by_keys(entries, lambda value: () if (key := identity(value)) is None else (key,))


def drop_replaced_by_keys(
    entries: abc.Sequence[tuple[Node, T]],
    keys_of: Callable[[T], Iterable[Hashable]],
    *,
    is_replaced: Callable[[Iterable[object]], bool] = any,
) -> tuple[T, ...]:
    """Like `drop_replaced`, for entries with several keys. `is_replaced` is `any` or `all`: how many must reappear."""
    remaining = []
    later: dict[Hashable, set[str]] = {}
    """For each key, the later files that have an entry with it."""
    for node, value in reversed(entries):
        keys = tuple(keys_of(value))
        if not keys or not is_replaced(later.get(key, set()) - {node.location.file} for key in keys):
            remaining.append(value)
        for key in keys:
            later.setdefault(key, set()).add(node.location.file)
    return tuple(reversed(remaining))
