"""Return changed copies of parts of the document tree, keeping the positions of everything else."""

from collections.abc import Callable, Container, Hashable, Iterator, Mapping

from msgspec.structs import replace

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table
from pyswarm.cli.compose.reader import Section


def text_node(text: str, location: FilePosition) -> Scalar:
    """Return a string, which is never read as null or as a boolean."""
    return Scalar(text, location, is_plain=False)


def table_node(entries: Mapping[str, Node], location: FilePosition) -> Table:
    return Table(entries, {key: node.location for key, node in entries.items()}, location)


def with_entries(table: Table, entries: Mapping[str, Node]) -> Table:
    """Add or replace entries. A new key gets the position of its value."""
    keys = {**{key: node.location for key, node in entries.items()}, **table.keys}
    return Table({**table.entries, **entries}, keys, table.location)


def without_keys(table: Table, keys: Container[str]) -> Table:
    entries = {key: node for key, node in table.entries.items() if key not in keys}
    return Table(entries, {key: table.keys[key] for key in entries}, table.location)


def services_of(top: Table) -> dict[str, Section]:
    """Return the services by their keys. Raises InvalidStackFile unless they are mappings."""
    services = Section(top, "").section("services")
    return {name: services.section(name) for name in services.table.entries}


def with_services(top: Table, services: Mapping[str, Table]) -> Table:
    """Add or replace services."""
    return with_entries(top, {"services": with_entries(Section(top, "").section("services").table, services)})


def map_at(table: Table, path: str, change: Callable[[Node], Node]) -> Table:
    """Apply `change` to the values at a dotted path, in which `*` is each value of a mapping or a list.

    Values that are missing or null are skipped, and so are paths that run into a value of another type.
    """
    changed = _map_at(table, path.split("."), change)
    assert isinstance(changed, Table)
    return changed


def _map_at(node: Node, path: list[str], change: Callable[[Node], Node]) -> Node:
    if not path:
        return node if isinstance(node, Scalar) and node.is_null else change(node)
    key, *rest = path
    if isinstance(node, Sequence) and key == "*":
        return replace(node, items=tuple(_map_at(item, rest, change) for item in node.items))
    if not isinstance(node, Table) or not (key == "*" or key in node.entries):
        return node
    keys = node.entries if key == "*" else (key,)
    return replace(node, entries={**node.entries, **{key: _map_at(node.entries[key], rest, change) for key in keys}})


def nodes_at(node: Node, path: str) -> Iterator[Node]:
    """Yield the values at a path of `map_at`."""
    key, _, rest = path.partition(".")
    if not key:
        yield node
    elif isinstance(node, Table):
        children = node.entries.values() if key == "*" else [node.entries[key]] if key in node.entries else []
        yield from (descendant for child in children for descendant in nodes_at(child, rest))
    elif isinstance(node, Sequence) and key == "*":
        yield from (descendant for child in node.items for descendant in nodes_at(child, rest))


def text_at(node: Node, path: str = "") -> str:
    """Return the text at a path, or "" if there is none. For passes that leave type errors to the parser."""
    value = next(nodes_at(node, path), None)
    return value.text if isinstance(value, Scalar) and not value.is_null else ""


def scalars_in(node: Node) -> Iterator[Scalar]:
    if isinstance(node, Scalar):
        yield node
    else:
        for child in node.items if isinstance(node, Sequence) else node.entries.values():
            yield from scalars_in(child)


def content_of(node: Node) -> Hashable:
    """Return a value that is equal for nodes that differ only in their positions."""
    if isinstance(node, Table):
        return frozenset((key, content_of(value)) for key, value in node.entries.items())
    return node.text if isinstance(node, Scalar) else tuple(map(content_of, node.items))
