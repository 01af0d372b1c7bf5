"""VNIs, tunnel addresses and overheads that the data path's components and all nodes agree on (pure)."""

from ipaddress import IPv4Address
from typing import Final

OVERLAY_VNI: Final = 16_000_001
MESH_VNI: Final = 16_000_002
ENCRYPTED_VNI: Final = 16_000_003
"""The VNIs are high because Docker on the same machine shares the port, and numbers its networks from 4096."""

ENCRYPTED_MESH_VNI: Final = 16_000_004
"""Like ENCRYPTED_VNI, it is used only inside WireGuard."""

_TUNNEL_ADDRESS_BASE = int(IPv4Address("240.0.0.0"))


def tunnel_address(node_number: int) -> str:
    """Return the address that represents a node inside tunnels. Class E is not routed, so it collides with nothing."""
    return str(IPv4Address(_TUNNEL_ADDRESS_BASE + node_number))


def key_address(node_number: int, public_key: bytes) -> str:
    """Return the source address that goes with one of a node's keys. WireGuard ties each address to a single key."""
    return str(IPv4Address(_TUNNEL_ADDRESS_BASE + ((1 + public_key[0] % 255) << 16) + node_number))


def tunnel_hardware_address(node_number: int) -> str:
    """Return the hardware address of a node's end of each tunnel: its number is in the last four bytes."""
    return "02:50:" + node_number.to_bytes(4, "big").hex(":")


def tunnel_overhead_bytes(data_address: str, *, is_encrypted: bool = False) -> int:
    """Return the per-packet overhead between nodes: VXLAN over IPv4 or IPv6, or VXLAN over IPv4 inside WireGuard."""
    return 50 + wireguard_overhead_bytes(data_address) if is_encrypted else 30 + _ip_header_bytes(data_address)


def wireguard_overhead_bytes(data_address: str) -> int:
    return _ip_header_bytes(data_address) + 8 + 32


def _ip_header_bytes(address: str) -> int:
    return 40 if ":" in address else 20
