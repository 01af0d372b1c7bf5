"""Compose's merge rules, where they go beyond those of `stack deploy` in `cli/compose/merge.py`.

Keys that have several forms are brought into one, so that the plain merge applies. `!reset` and `!override` remove a
value from the earlier tree. Mounts, devices, secrets and configs are unique by target, and the last one wins.
"""

import posixpath
from collections.abc import Callable, Hashable, Mapping
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table
from pyswarm.cli.compose.loader.yaml_text import RESET
from pyswarm.cli.compose.merge import as_list, as_table, merge_tables
from pyswarm.cli.compose.overrides import without_overridden
from pyswarm.cli.compose.trees import content_of, map_at, table_node, text_at, text_node, without_keys
from pyswarm.common.rules.node_support.windows import split_short_mount

Removals = Mapping[str, "Removals | None"]
"""The keys that a document removes from earlier ones: None for a whole value, or else those below the key."""

_PAIRS = ("environment", "labels", "annotations", "sysctls", "build.args", "build.labels", "build.additional_contexts")
_LISTS = ("env_file", "label_file", "dns", "dns_opt", "dns_search", "tmpfs")
_COMMANDS = ("command", "entrypoint")


class Document(NamedTuple):
    tree: Table
    removals: Removals


def apply_tags(table: Table, tags: Mapping[FilePosition, str]) -> Document:
    """Return a document without its `!reset` values, and what its tags remove from earlier documents."""
    if not tags:
        return Document(table, {})
    entries: dict[str, Node] = {}
    removals: dict[str, Removals | None] = {}
    for key, node in table.entries.items():
        tag = tags.get(node.location)
        if isinstance(node, Table):
            entries[key], removals[key] = apply_tags(node, tags)
        elif isinstance(node, Sequence):
            entries[key] = replace(node, items=tuple(item for item in node.items if tags.get(item.location) != RESET))
        else:
            entries[key] = node
        if tag is not None:
            removals[key] = None
        if tag == RESET:
            del entries[key]
    return Document(Table(entries, {key: table.keys[key] for key in entries}, table.location), removals)


def canonical(top: Table) -> Table:
    """Return a document in which each key that has several forms has the one that merges."""
    return map_container_tables(top, lambda container: _canonical_container(container.table))


def _canonical_container(container: Table) -> Table:
    container = map_at(container, "build", _build_as_table)
    for path in _PAIRS:
        container = map_at(container, path, _pairs_as_table)
    for path in _LISTS:
        container = map_at(container, path, as_list)
    container = map_at(container, "extra_hosts", _hosts_as_list)
    container = map_at(container, "volumes.*", _with_absolute_target)
    # A null leaves the earlier value, but a null command goes back to the image's.
    nulls = {key for key, node in container.entries.items() if isinstance(node, Scalar) and node.is_null}
    return without_keys(container, nulls.difference(_COMMANDS))


def _build_as_table(build: Node) -> Node:
    return table_node({"context": build}, build.location) if isinstance(build, Scalar) else build


def _with_absolute_target(mount: Node) -> Node:
    """An anonymous volume may have a relative path, which starts at the container's root like a relative `VOLUME`."""
    is_relative = isinstance(mount, Scalar) and mount.text[:1].isalnum() and ":" not in mount.text and not mount.gaps
    return text_node(f"/{text_at(mount)}", mount.location) if is_relative else mount


def _pairs_as_table(pairs: Node) -> Node:
    if not isinstance(pairs, Sequence):
        return pairs
    # `${DEBUG:+LEVEL=debug}` leaves an empty entry.
    items = tuple(item for item in pairs.items if not (isinstance(item, Scalar) and not item.text))
    is_valid = not any(text_at(item).startswith("=") for item in items)
    return as_table(replace(pairs, items=items)) if is_valid else pairs


def _hosts_as_list(hosts: Node) -> Node:
    if not isinstance(hosts, Table):
        return hosts
    items = (
        text_node(f"{name}={text_at(address)}", address.location)
        for name, node in hosts.entries.items()
        for address in (node.items if isinstance(node, Sequence) else (node,))
    )
    return Sequence(tuple(items), hosts.location)


def merge_documents(base: Table, later: Document) -> Table:
    """Merge two canonical documents."""
    services = later.tree.entries.get("services")
    if isinstance(services, Table):
        base = _without(base, {"services": {name: _null_commands(node) for name, node in services.entries.items()}})
    return merge_tables(_without(base, later.removals), later.tree)


def merge_services(base: Table, later: Table, removals: Removals) -> Table:
    """Merge a service into the one that it extends."""
    return merge_tables(_without(_without(base, removals), _null_commands(later)), later)


def removals_below(removals: Removals, *keys: str) -> Removals:
    for key in keys:
        removals = removals.get(key) or {}
    return removals


def _null_commands(service: Node) -> Removals:
    return {key: None for key in _COMMANDS if isinstance(service, Table) and key in service.entries}


def _without(table: Table, removals: Removals) -> Table:
    if not removals:
        return table
    table = without_keys(table, {key for key, below in removals.items() if below is None})
    entries = dict(table.entries)
    for key, below in removals.items():
        if below and key in entries:
            node = as_table(entries[key]) if key in ("depends_on", "networks", "labels") else entries[key]
            entries[key] = _without(node, below) if isinstance(node, Table) else node
    return replace(table, entries=entries)


def without_duplicates(top: Table) -> Table:
    """Return the merged tree with one entry for each target or port; a later entry takes the place of the earlier."""

    def container(table: Table) -> Table:
        for key, identity in _IDENTITIES.items():
            table = map_at(table, key, partial(_unique, identity))
        return table

    return without_overridden(map_container_tables(top, lambda section: container(section.table)))


def _unique(identity: Callable[[Node], Hashable], node: Node) -> Node:
    if not isinstance(node, Sequence):
        return node
    return replace(node, items=tuple({identity(item): item for item in node.items}.values()))


def mount_target(mount: Node) -> str:
    """Return the normalised target of an entry of `volumes` or `devices`."""
    target = split_short_mount(mount.text)[:2][-1] if isinstance(mount, Scalar) else text_at(mount, "target")
    return posixpath.normpath(target or text_at(mount, "source"))


def _file_target(directory: str, use: Node) -> str:
    return posixpath.join(directory, text_at(use) or text_at(use, "target") or text_at(use, "source"))


_IDENTITIES: Mapping[str, Callable[[Node], Hashable]] = {
    "volumes": mount_target,
    "devices": mount_target,
    "secrets": partial(_file_target, "/run/secrets"),
    "configs": partial(_file_target, "/"),
    **dict.fromkeys(("ports", "tmpfs", "cap_add", "cap_drop", "dns", "extra_hosts", "links"), content_of),
}
