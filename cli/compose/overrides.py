"""Drop the list entries of a merged tree that a later file overrides.

Whether two ports, mounts, secrets or configs match is known only after parsing them, so each section's parser does
this itself when building services. This module does it on the tree, so that it can be written as one file.
"""

from collections.abc import Callable, Hashable, Iterable

from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.merge import drop_replaced_by_keys
from pyswarm.cli.compose.routes import is_route, read_route
from pyswarm.common.rules.node_support.windows import split_short_mount
from pyswarm.common.values.ports import parse_short_port, split_address
from pyswarm.common.values.routes import route_key
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile

Keys = Iterable[Hashable]


def without_overridden(top: Table) -> Table:
    """Return the merged tree without the overridden entries in the lists of each service and companion."""
    return map_container_tables(top, lambda section: _drop_overridden(section.table))


def _drop_overridden(service: Table) -> Table:
    entries = dict(service.entries)
    for key, (keys_of, is_replaced) in _LISTS.items():
        node = entries.get(key)
        if isinstance(node, Sequence):
            pairs = [(item, item) for item in node.items]
            entries[key] = Sequence(drop_replaced_by_keys(pairs, keys_of, is_replaced=is_replaced), node.location)
    return Table(entries, service.keys, service.location)


def _text(table: Table, key: str) -> str:
    node = table.entries.get(key)
    return node.text if isinstance(node, Scalar) else ""


def _port_keys(node: Node) -> Keys:
    if is_route(node):
        return _route_keys(node)
    if isinstance(node, Table):
        published = _text(node, "published")
        return [(published, _text(node, "protocol") or "tcp")] if published else []
    try:
        ports = parse_short_port(split_address(node.text)[1]) if isinstance(node, Scalar) else ()
    except InvalidArgument:
        return []  # a variable, or refused when the service is read
    return [(str(port.published_port), port.protocol) for port in ports if port.published_port]


def _route_keys(node: Node) -> Keys:
    try:
        return [route_key(read_route(node, "ports", Warnings()))]
    except InvalidStackFile:
        return []  # a variable, or refused when the service is read


def _mount_keys(node: Node) -> Keys:
    if isinstance(node, Table):
        return [_text(node, "target")]
    parts = split_short_mount(node.text) if isinstance(node, Scalar) else [""]
    return [parts[1] if len(parts) > 1 else parts[0]]


def _payload_keys(node: Node) -> Keys:
    source = _text(node, "source") if isinstance(node, Table) else node.text if isinstance(node, Scalar) else ""
    target = _text(node, "target") if isinstance(node, Table) else ""
    return [("source", source), ("target", target or source)]


_LISTS: dict[str, tuple[Callable[[Node], Keys], Callable[[Iterable[object]], bool]]] = {
    "ports": (_port_keys, all),  # one entry may be a range
    "volumes": (_mount_keys, any),
    "configs": (_payload_keys, any),
    "secrets": (_payload_keys, any),
}
