"""Build nodes of the stack-file tree from Python values, with the manifest's positions for later errors."""

from collections import abc

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table

Value = Node | str | int | bool | None | abc.Sequence["Value"] | abc.Mapping[str, "Value"]
"""A node keeps its own position; any other value gets the position of its parent node."""


def table(entries: abc.Mapping[str, Value], location: FilePosition) -> Table:
    """Return a mapping, without the entries that are None or an empty list or dict. An empty `Table` is kept."""
    nodes: dict[str, Node] = {}
    for key, value in entries.items():
        if value is None:
            continue
        child = node(value, location)
        is_empty = not child.entries if isinstance(child, Table) else isinstance(child, Sequence) and not child.items
        if child is value or not is_empty:
            nodes[key] = child
    return Table(nodes, {key: child.location for key, child in nodes.items()}, location)


def node(value: Value, location: FilePosition) -> Node:
    """Return the node for a value. A string stays a string, even "null" or "80"."""
    if isinstance(value, str):
        return Scalar(value, location, is_plain=False)
    if isinstance(value, Scalar | Sequence | Table):
        return value
    if isinstance(value, int):
        return Scalar(str(value).lower(), location)
    if value is None:
        return Scalar("null", location)
    if isinstance(value, abc.Mapping):
        return table(value, location)
    return Sequence(tuple(node(item, location) for item in value if item is not None), location)


def seconds(count: int) -> str:
    """Return a duration as stack files write it."""
    return f"{count}s"
