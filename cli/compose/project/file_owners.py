"""Give secrets and configs with a restrictive `mode` to the container's user, who must read them (pure)."""

from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.document import Node, Sequence, Table
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.secrets_configs import mode_of
from pyswarm.cli.compose.trees import text_node, with_entries

_READABLE_BY_ALL = 0o004


def with_file_owners(tree: Table, warnings: Warnings) -> Table:
    """A file with a `uid` or a `gid` stays as it is. Raises InvalidStackFile."""

    def owned(container: Section, kind: str, node: Node) -> Node:
        if not isinstance(node, Table) or not node.entries.keys().isdisjoint(("uid", "gid")):
            return node
        if mode_of(Section(node, container.name(kind)), _READABLE_BY_ALL, is_text_octal=True) & _READABLE_BY_ALL:
            return node
        uid, _, gid = container.text("user").partition(":")
        if not uid.isdecimal():
            advice = (
                f"the file belongs to root, so user {uid} cannot read it with this mode: set uid to that user's number"
            )
            warnings.add(node.location, f"{container.name(kind)}:", advice)
            return node
        owner = {"uid": uid, "gid": gid} if gid.isdecimal() else {"uid": uid}
        return with_entries(node, {key: text_node(value, node.location) for key, value in owner.items()})

    def rewrite(container: Section) -> Table:
        if container.text("user").partition(":")[0] in ("", "root", "0"):
            return container.table
        uses = {
            kind: Sequence(tuple(owned(container, kind, node) for node in container.items(kind)), listed.location)
            for kind in ("secrets", "configs")
            if (listed := container.get(kind)) is not None
        }
        return with_entries(container.table, uses)

    return map_container_tables(tree, rewrite)
