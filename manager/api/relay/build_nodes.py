"""Choose the node that builds or loads an image for a client (pure)."""

import hashlib
from collections import Counter
from collections.abc import Collection, Container
from typing import Final

from pyswarm.common.rules.node_support.agent_features import REMOTE_BUILDS
from pyswarm.common.rules.node_support.kernel_support import USER_NAMESPACES
from pyswarm.manager.api.relay.targets import is_down
from pyswarm.manager.core.scheduler.node_info import capacity_of
from pyswarm.manager.core.tasks.conditions import is_short_of_space
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.conditions import Severity
from pyswarm.proto.model.objects import ClusterImage, Node
from pyswarm.proto.model.resources import oci_architecture
from pyswarm.proto.model.spec import reservations_of
from pyswarm.proto.model.states import Availability

PREFERRED_MEMORY_BYTES: Final = 512 * 1024 * 1024
"""Nodes with less unreserved memory build only if no other node can."""


def choose_build_node(
    snapshot: Snapshot,
    *,
    stack: str,
    architecture: str = "",
    memory_bytes: int = 0,
    not_serving: Container[str] = (),
    full_node_id: str = "",
    builds: Collection[tuple[str, str]] = (),
    needs_user_namespace: bool = False,
) -> Node:
    """Return a healthy node, preferably the one with the stack's cache, or else a worker. Raises FailedPrecondition.

    Without an `architecture`, that of the stack's last build is preferred, and then the most common one. `not_serving`
    are the nodes from which others cannot fetch images. `full_node_id` is where this build has just run out of space.
    `builds` are the node's id and the stack of each open build: a node that is busy with other stacks is avoided.
    """
    obstacles = {node.id: _obstacle(node, architecture, not_serving, needs_user_namespace) for node in snapshot.nodes()}
    nodes = [node for node in snapshot.nodes() if not obstacles[node.id]]
    if not nodes:
        counts = sorted(Counter(obstacles.values()).items())
        raise FailedPrecondition(
            "no node can build or load images: "
            + "; ".join(f"{obstacle} ({count} node{'s' * (count != 1)})" for obstacle, count in counts),
            remedy="`pyswarm node ls` shows the nodes. Add a Linux node, or use an image from a registry.",
        )
    built = (image for image in snapshot.all(ClusterImage) if image.stack == stack and image.built_on)
    last = max(built, key=lambda image: image.pushed_at, default=ClusterImage(""))
    architecture_counts = Counter(map(_architecture, nodes))
    foreign_builds = Counter(node_id for node_id, other in builds if other != stack)

    def rank(node: Node) -> tuple[object, ...]:
        return (
            _architecture(node) != last.architecture,
            -architecture_counts[_architecture(node)],
            max((condition.severity for condition in node.status.conditions), default=Severity.NONE),
            foreign_builds[node.id],
            (node.id, stack) not in builds,  # so that one stack's builds occupy one node
            node.id == full_node_id,
            node.id != last.built_on,
            node.manager_status is not None,
            # Spreads stacks over the nodes, and sends a new stack's concurrent builds to the same one.
            hashlib.sha256(f"{stack} {node.id}".encode()).digest(),
        )

    nodes.sort(key=rank)
    nodes = [node for node in nodes if _architecture(node) == _architecture(nodes[0])]
    nodes = [node for node in nodes if node.id != full_node_id and not is_short_of_space(node)] or nodes
    wanted_bytes = max(memory_bytes, PREFERRED_MEMORY_BYTES)
    return next((node for node in nodes if _unreserved_memory(snapshot, node) >= wanted_bytes), nodes[0])


def _obstacle(node: Node, architecture: str, not_serving: Container[str], needs_user_namespace: bool) -> str:
    description = node.description
    if is_down(node):
        return "down"
    if node.spec.availability is not Availability.ACTIVE:
        return "paused or drained"
    if description.runtime:
        return "uses Docker Engine"
    if REMOTE_BUILDS not in description.features:
        return "has not reported its features yet"
    if needs_user_namespace and USER_NAMESPACES not in description.features:
        return "cannot run user namespaces"
    if architecture not in ("", _architecture(node)):
        return f"is not {architecture}"
    return "does not serve images to other nodes" if node.id in not_serving else ""


def _architecture(node: Node) -> str:
    return oci_architecture(node.description.platform.architecture)


def _unreserved_memory(snapshot: Snapshot, node: Node) -> int:
    revisions = (snapshot.revision_of(task) for task in snapshot.tasks_of_node(node.id) if task.is_live)
    reserved = sum(reservations_of(revision.task_template).memory_bytes for revision in filter(None, revisions))
    return capacity_of(node).memory_bytes - reserved
