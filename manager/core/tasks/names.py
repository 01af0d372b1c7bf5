"""The names under which messages show a task, its service and its node (pure except for its cache)."""

from collections.abc import Mapping
from typing import Final

from pyswarm.common.rules.node_names import node_name, node_references
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Task


def task_name(snapshot: Snapshot, task: Task) -> str:
    return f"{service_name_of(snapshot, task)}.{task.slot or task.node_id}"


def service_name_of(snapshot: Snapshot, task: Task) -> str:
    service, revision = snapshot.service(task.service_id), snapshot.revision_of(task)
    return service.spec.name if service else revision.service_name if revision else task.service_id


def name_of_node(snapshot: Snapshot, node_id: str) -> str:
    node = snapshot.node(node_id)
    return node_id if node is None else node_name(node)


def node_reference(snapshot: Snapshot, node_id: str) -> str:
    """Return a node's name, or its id if the name is ambiguous. Commands in remedies must use this, or the id."""
    return _REFERENCE_CACHE.of(snapshot).get(node_id, node_id)


def node_removal_commands(node: Node, reference: str, *, force: bool = False) -> str:
    """Return the quoted commands that remove a node, for a remedy. A manager must be demoted first."""
    remove = f"`pyswarm node rm --force {reference}`" if force else f"`pyswarm node rm {reference}`"
    if node.manager_status is None:
        return remove
    return f"`pyswarm node demote {reference}`, then {remove}"


class _ReferenceCache:
    """Caches the references until a node changes, because each one depends on all nodes."""

    def __init__(self) -> None:
        self._last: tuple[object, Mapping[str, str]] | None = None

    def of(self, snapshot: Snapshot) -> Mapping[str, str]:
        nodes, last = snapshot.tables.of("node"), self._last
        if last is None or last[0] is not nodes:
            last = self._last = (nodes, node_references(list(snapshot.nodes())))
        return last[1]


_REFERENCE_CACHE: Final = _ReferenceCache()
