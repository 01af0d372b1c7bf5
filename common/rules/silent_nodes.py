"""Recognize and describe silent nodes: their heartbeats have timed out, but the leader delays eviction (pure).

The policy is in manager/core/dispatcher/eviction.py. Such a node is stored as UNKNOWN.
"""

from collections.abc import Iterable
from typing import Final

from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.states import NodeState

SILENT_REMEDY: Final = (
    "Check the managers' load and the network. If a node is gone for good, `pyswarm node rm --force NODE` replaces its "
    "tasks at once."
)


def is_silent(node: Node) -> bool:
    return node.status.state is NodeState.UNKNOWN and known_reason(node.status.reason).code == ReasonCode.SILENT


def describe_silent_nodes(nodes: Iterable[Node]) -> str:
    """Return how many of the nodes are silent and what that means, or "" if none is."""
    silent = sum(map(is_silent, nodes))
    if not silent:
        return ""
    return (
        f"no heartbeat from {silent} node{'' if silent == 1 else 's'}; evictions are held, because the cause may be "
        "overload or the network"
    )


def silent_node_warnings(nodes: Iterable[Node]) -> list[str]:
    """Return the description with its remedy, if any node is silent."""
    description = describe_silent_nodes(nodes)
    return [f"{description}. {SILENT_REMEDY}"] if description else []
