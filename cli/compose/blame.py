"""Find the value that causes a problem of a service which was merged from several files. Pure.

Validation sees only the finished spec, and the position of a merged service is that of the last file that mentions it.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from msgspec.structs import replace

from pyswarm.cli.compose.document import FilePosition, Node, Sequence, Table
from pyswarm.cli.compose.trees import without_keys

_TRIALS_MAX: Final = 100
"""For each mapping or list. A trial parses the whole service again."""


def position_of_cause(node: Node, is_cured: Callable[[Node], bool]) -> FilePosition | None:
    """Return the position of the first entry without which `is_cured`, looking into lists and mappings."""
    for key, child in islice(_children(node), _TRIALS_MAX):
        if not is_cured(_with_child(node, key, None)):
            continue

        def is_cured_inside(changed: Node, key: str | int = key) -> bool:
            return is_cured(_with_child(node, key, changed))

        position = node.keys[key] if isinstance(node, Table) and isinstance(key, str) else child.location
        return position_of_cause(child, is_cured_inside) or position
    return None


def _children(node: Node) -> Iterator[tuple[str | int, Node]]:
    if isinstance(node, Table):
        yield from node.entries.items()
    elif isinstance(node, Sequence):
        yield from enumerate(node.items)


def _with_child(node: Node, key: str | int, child: Node | None) -> Node:
    """Replace an entry or an item, or remove it if `child` is None."""
    if isinstance(node, Table) and isinstance(key, str):
        return without_keys(node, {key}) if child is None else replace(node, entries={**node.entries, key: child})

    assert isinstance(node, Sequence)
    assert isinstance(key, int)
    replacement = () if child is None else (child,)
    return replace(node, items=(*node.items[:key], *replacement, *node.items[key + 1 :]))
