"""The peers of a WireGuard device, for encrypted networks and for synchronous standbys (pure)."""

import base64
from ipaddress import ip_address
from typing import NamedTuple

from pyswarm.proto.model.network_views import Peer
from pyswarm.worker.network.model.tunnel_addressing import tunnel_address

_KEY_BYTES = 32


class WireGuardPeer(NamedTuple):
    """A WireGuard peer: its endpoint, and the (address, prefix length) allowed for its inner packets."""

    key: bytes
    address: str
    port: int
    allowed: tuple[tuple[str, int], ...]
    keepalive_seconds: int = 0


def to_wireguard_peer(peer: Peer, port: int) -> WireGuardPeer | None:
    """Return None for a peer without a key or an address: no packets are exchanged with it."""
    return parse_peer(public_key=peer.public_key, address=peer.address, port=port, inner=tunnel_address(peer.number))


def parse_peer(*, public_key: str, address: str, port: int, inner: str) -> WireGuardPeer | None:
    """Return the peer at `address` whose only allowed IP is `inner`; None if its key or address is invalid."""
    try:
        key, endpoint = base64.b64decode(public_key, validate=True), ip_address(ip_address(address).packed)
    except ValueError:
        return None
    return WireGuardPeer(key, str(endpoint), port, ((inner, 32),)) if len(key) == _KEY_BYTES else None
