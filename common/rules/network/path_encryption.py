"""Which nodes cannot encrypt their traffic to other nodes, and what closes their plain paths (pure).

The managers, the nodes and every view of a node use these judgements. worker/network/model/peer_paths.py derives the
state of each path from them.
"""

from typing import Final, NamedTuple

from pyswarm.common.values.network_address import is_public
from pyswarm.proto.model.objects import Node, NodeDescription

TURN_OFF: Final = "`pyswarm update --data-path-encryption=false`"

PUBLIC_PATH_REMEDY: Final = (
    "Run this release there without Docker Engine, on a kernel with WireGuard (`modprobe wireguard`), or use a VPN "
    f"(docs/guides/several-sites.md). If the network between them is trusted, run {TURN_OFF} on a manager."
)


class PlainCause(NamedTuple):
    """Why traffic to a node is not encrypted. `label` fits a table's cell, and `reason` follows "because"."""

    label: str
    reason: str
    remedy: str


def is_public_path(one_address: str, other_address: str) -> bool:
    return is_public(one_address) or is_public(other_address)


def why_unable(description: NodeDescription, name: str) -> PlainCause | None:
    """Return why the node `name` cannot encrypt any of its paths; None if it can."""
    path = description.data_path
    if description.runtime:
        remedy = f"Move its tasks to other nodes: `pyswarm node update --availability drain {name}`."
        return PlainCause("Docker Engine", "it uses Docker Engine", remedy)
    if path is not None and path.can_encrypt:
        return None
    if path is not None and not path.public_key:
        remedy = f"On {name}, run `modprobe wireguard && systemctl restart pyswarmd`, or boot a kernel with WireGuard."
        return PlainCause("no WireGuard", "its kernel has no WireGuard", remedy)
    remedy = f"Upgrade pyswarm on {name}. If it is up to date, run `pyswarm doctor` there."
    return PlainCause("older agent or kernel", "its agent or its kernel is too old for that", remedy)


def why_plain(node: Node, name: str) -> PlainCause | None:
    """Return why some of a node's paths are plain although the cluster encrypts; None if that is not known of any."""
    if not node.number or node.status.has_left:
        return None
    for problem in node.status.network_troubles:
        if problem.keeps_path_plain:
            return PlainCause("probes fail", problem.what, problem.remedy)
    return why_unable(node.description, name)
