"""Check whether a node supports a task's networks, and describe what it lacks (pure).

The scheduler's filter and `network connect` both use this, so that they never disagree.
"""

from collections.abc import Container, Sequence
from enum import IntEnum
from typing import Final

from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, NetworkReference
from pyswarm.proto.model.objects import Node

NOT_REPORTED: Final = "has not reported its network support yet"
NO_OVERLAY: Final = "no overlay networks"
ENGINE_NO_OVERLAY: Final = f"{NO_OVERLAY} (it uses Docker Engine: use only the external network bridge)"
NO_ENCRYPTION: Final = "cannot encrypt (no WireGuard)"

MISSING_TEXT_LENGTH_MAX: Final = 160
"""The maximum length of a node's list of missing features in a message, which is stored with each waiting task."""


class NetworkRequirement(IntEnum):
    """Each level includes the lower ones."""

    NOTHING = 0
    VERSION = 1
    """The node has described its networking. That is all that `host` and `none` need."""
    OVERLAY = 2
    ENCRYPTION = 3


def addressed_network_ids(references: Sequence[NetworkReference]) -> tuple[str, ...]:
    """Return the ids of the networks on which tasks have addresses, in their order."""
    return tuple([ref.network_id for ref in references if ref.network_id not in BUILT_IN])


def network_requirement(references: Sequence[NetworkReference], encrypted: Container[str]) -> NetworkRequirement:
    """Return what these networks require of a node; `encrypted` holds the ids of encrypted networks."""
    need = NetworkRequirement.NOTHING
    for reference in references:
        id = reference.network_id
        if id in encrypted:
            return NetworkRequirement.ENCRYPTION
        if id != BRIDGE:
            need = NetworkRequirement.VERSION if id in BUILT_IN else NetworkRequirement.OVERLAY
    return need


def why_unsupported(node: Node, need: NetworkRequirement) -> str:
    """Return what the node lacks, "" for nothing."""
    path = node.description.data_path
    if need is NetworkRequirement.NOTHING:
        return ""
    if node.description.runtime:
        return "" if need is NetworkRequirement.VERSION else ENGINE_NO_OVERLAY
    if path is None:
        return NOT_REPORTED
    if need is NetworkRequirement.VERSION:
        return ""
    if not path.has_overlay:
        return f"{NO_OVERLAY} ({path.lacks[:MISSING_TEXT_LENGTH_MAX]})" if path.lacks else NO_OVERLAY
    if not node.number:
        return f"{NO_OVERLAY} (it has no number in the data path yet)"
    return NO_ENCRYPTION if need is NetworkRequirement.ENCRYPTION and not path.public_key else ""
