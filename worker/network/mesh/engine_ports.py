"""The mesh's shares that belong to nodes that use Docker Engine, and the ports that they are forwarded to (pure)."""

from typing import NamedTuple

from pyswarm.common.values.network_address import is_remote_host_address
from pyswarm.proto.model.network_views import Share
from pyswarm.worker.network.model.views import Changes


class EnginePort(NamedTuple):
    """A TCP port of a node that uses Docker Engine."""

    node: int
    address: str
    number: int


def engine_port_of(share: Share | None, own_address: str) -> EnginePort | None:
    """Return the address and port to forward to if the share's node uses Docker Engine, otherwise None.

    A node behind this node's NAT has the same address as this node and is unreachable, so it also gives None.
    """
    if share is None or share.engine_address in ("", own_address) or share.protocol != "tcp":
        return None
    is_usable = is_remote_host_address(share.engine_address)
    return EnginePort(share.node_number, share.engine_address, share.port) if is_usable else None


def has_engine_shares(changes: Changes) -> bool:
    """Whether any of the changed shares belongs to a node that uses Docker Engine."""
    return any(share is not None and share.engine_address for delta in changes.shares for share in delta)
