"""The peers of a WireGuard device, for the paths between nodes and for synchronous standbys (pure)."""

import base64
from collections.abc import Container
from ipaddress import ip_address
from typing import NamedTuple

from pyswarm.proto.model.network_views import Peer
from pyswarm.worker.network.model.tunnel_addressing import key_address, tunnel_address

_KEY_BYTES = 32


class WireGuardPeer(NamedTuple):
    """A WireGuard peer: its endpoint, and the (address, prefix length) allowed for its inner packets."""

    key: bytes
    address: str
    port: int
    allowed: tuple[tuple[str, int], ...]
    keepalive_seconds: int = 0


def to_wireguard_peers(peer: Peer, port: int, handshaken: Container[bytes] = ()) -> list[WireGuardPeer]:
    """Return an entry for each key of a node; none if it has no key or no address.

    The node may send with either key during a rotation. Packets go to its next key once that is among the `handshaken`.
    """
    destination = tunnel_address(peer.number)
    current, following = (
        parse_peer(public_key=key, address=peer.address, port=port, inner=destination)
        for key in (peer.public_key, peer.next_key)
    )
    if current is None:
        return []

    in_use = following if following is not None and following.key in handshaken else current
    entries = []
    for entry in filter(None, (current, following)):
        source = ((key_address(peer.number, entry.key), 32),)
        entries.append(entry._replace(allowed=entry.allowed + source if entry is in_use else source))
    return entries


def parse_peer(*, public_key: str, address: str, port: int, inner: str) -> WireGuardPeer | None:
    """Return the peer at `address` whose only allowed IP is `inner`; None if its key or address is invalid."""
    try:
        key, endpoint = base64.b64decode(public_key, validate=True), ip_address(ip_address(address).packed)
    except ValueError:
        return None
    return WireGuardPeer(key, str(endpoint), port, ((inner, 32),)) if len(key) == _KEY_BYTES else None
