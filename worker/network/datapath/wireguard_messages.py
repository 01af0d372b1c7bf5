"""Encode and decode WireGuard's generic netlink messages (no I/O).

Formats: linux/genetlink.h, linux/wireguard.h.
"""

import base64
import socket
import struct
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address, ip_address
from typing import NamedTuple

from pyswarm.worker.kernel.netlink import aligned, attribute, attributes, nested, text
from pyswarm.worker.kernel.rtnetlink import wire
from pyswarm.worker.network.model.wireguard_peers import WireGuardPeer

CONTROLLER = 0x10
"""The generic netlink family that resolves the ids of the others."""

_HEADER = struct.Struct("=BBxx")
_GET_FAMILY, _FAMILY_ID, _FAMILY_NAME = 3, 1, 2
_GET_DEVICE, _SET_DEVICE, _VERSION = 0, 1, 1
_NAME, _PRIVATE_KEY, _PUBLIC_KEY, _PORT, _PEERS = 2, 3, 4, 6, 8
_PEER_KEY, _PEER_FLAGS, _PEER_ENDPOINT, _PEER_KEEPALIVE, _PEER_LAST_HANDSHAKE, _PEER_ALLOWED = 1, 3, 4, 5, 6, 9
_REMOVE, _REPLACE_ALLOWED = 1, 2
_ALLOWED_FAMILY, _ALLOWED_ADDRESS, _ALLOWED_LENGTH = 1, 2, 3
_PEERS_PER_MESSAGE = 256
"""An attribute holds 64 KiB, and a peer takes at most 150 bytes."""


class WireGuardDevice(NamedTuple):
    """`public_key` is in base64. `handshaken` are the keys of the peers that have ever completed a handshake."""

    public_key: str
    port: int
    wg_peers: dict[bytes, WireGuardPeer]
    handshaken: frozenset[bytes] = frozenset()


def get_family() -> bytes:
    return _HEADER.pack(_GET_FAMILY, _VERSION) + text(_FAMILY_NAME, "wireguard")


def decode_family(body: bytes) -> int:
    return int(struct.unpack("=H", attributes(body[_HEADER.size :])[_FAMILY_ID])[0])


def get_device(name: str) -> bytes:
    return _HEADER.pack(_GET_DEVICE, _VERSION) + text(_NAME, name)


def set_device(name: str, *, private_key: bytes, port: int) -> bytes:
    return _set_request(name, attribute(_PRIVATE_KEY, private_key), attribute(_PORT, struct.pack("=H", port)))


def set_peers(name: str, *, put: Sequence[WireGuardPeer], removed: Sequence[bytes]) -> Iterator[bytes]:
    """Yield the messages that add or change some peers and remove others by key. Sessions with the rest continue."""
    entries = [nested(0, attribute(_PEER_KEY, key), wire.number(_PEER_FLAGS, _REMOVE)) for key in removed]
    entries += map(_encode_peer, put)
    for start in range(0, len(entries), _PEERS_PER_MESSAGE):
        yield _set_request(name, nested(_PEERS, *entries[start : start + _PEERS_PER_MESSAGE]))


def decode_device(bodies: Iterable[bytes]) -> WireGuardDevice:
    """Merge the messages of a dump: a peer may be continued in the next one."""
    device: dict[int, bytes] = {}
    wg_peers: dict[bytes, WireGuardPeer] = {}
    handshaken = set()
    for body in bodies:
        attrs = attributes(body[_HEADER.size :])
        device |= attrs
        for entry in _entries(attrs.get(_PEERS, b"")):
            key = entry[_PEER_KEY]
            peer = wg_peers.get(key) or WireGuardPeer(key, *_decode_endpoint(entry.get(_PEER_ENDPOINT, b"")), ())
            if _PEER_KEEPALIVE in entry:
                peer = peer._replace(keepalive_seconds=struct.unpack("=H", entry[_PEER_KEEPALIVE])[0])
            if any(entry.get(_PEER_LAST_HANDSHAKE, b"")):
                handshaken.add(key)
            allowed = _entries(entry.get(_PEER_ALLOWED, b""))
            ips = tuple((wire.read_address(ip[_ALLOWED_ADDRESS]), ip[_ALLOWED_LENGTH][0]) for ip in allowed)
            wg_peers[key] = peer._replace(allowed=tuple(sorted(peer.allowed + ips)))
    public_key = base64.b64encode(device.get(_PUBLIC_KEY, b"")).decode()
    return WireGuardDevice(public_key, struct.unpack("=H", device[_PORT])[0], wg_peers, frozenset(handshaken))


def _set_request(name: str, *settings: bytes) -> bytes:
    return _HEADER.pack(_SET_DEVICE, _VERSION) + text(_NAME, name) + b"".join(settings)


def _encode_peer(wg_peer: WireGuardPeer) -> bytes:
    allowed = (
        nested(
            0,
            attribute(_ALLOWED_FAMILY, struct.pack("=H", socket.AF_INET)),
            attribute(_ALLOWED_ADDRESS, IPv4Address(address).packed),
            attribute(_ALLOWED_LENGTH, bytes([length])),
        )
        for address, length in wg_peer.allowed
    )
    return nested(
        0,
        attribute(_PEER_KEY, wg_peer.key),
        wire.number(_PEER_FLAGS, _REPLACE_ALLOWED),
        attribute(_PEER_ENDPOINT, _endpoint(wg_peer.address, wg_peer.port)),
        attribute(_PEER_KEEPALIVE, struct.pack("=H", wg_peer.keepalive_seconds)),
        nested(_PEER_ALLOWED, *allowed),
    )


def _endpoint(address: str, port: int) -> bytes:
    """Return a `sockaddr_in` or a `sockaddr_in6`."""
    head, packed = struct.pack("=H", wire.family_of(address)) + port.to_bytes(2), ip_address(address).packed
    return head + (bytes(4) + packed + bytes(4) if ":" in address else packed + bytes(8))


def _decode_endpoint(value: bytes) -> tuple[str, int]:
    return wire.read_address(value[8:24] if len(value) > 16 else value[4:8]), int.from_bytes(value[2:4])


def _entries(data: bytes) -> Iterator[dict[int, bytes]]:
    """Yield the payload of each attribute in a list; they all have the same type."""
    offset = 0
    while offset + 4 <= len(data):
        (length,) = struct.unpack_from("=H", data, offset)
        yield attributes(data[offset + 4 : offset + length])
        offset += max(aligned(length), 4)
