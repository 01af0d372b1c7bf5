"""The names of the links in the overlay namespace, and the addresses and sizes that follow from a network (pure)."""

from ipaddress import IPv4Address
from typing import Final

from pyswarm.common.values.network_address import derive_ipv6
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.worker.network.model.tunnel_addressing import tunnel_overhead_bytes

PLAIN_TUNNEL: Final = "pswplain"
ENCRYPTED_TUNNEL: Final = "pswcrypt"
ENCRYPTION_DEVICE: Final = "pswwg"

SINK_LINK: Final = "pswvoid"
"""The target of the default route, which gets the packets for unassigned addresses. The loopback cannot be used: the
kernel rejects IPv6 packets for it before any rule can answer them with a reset.
"""

VETH_PREFIX: Final = "to"
BRIDGE_PORT_PREFIX: Final = VETH_PREFIX + "br"
"""The prefix of the links that carry DNS queries from local bridges. The rules treat them as containers' links."""

DEFAULT_MTU: Final = 1500
IPV6_MTU_MIN: Final = 1280
"""A link with a smaller MTU loses its IPv6 addresses (RFC 8200, section 5)."""


def veth_name(address: str) -> str:
    """Return the name of the link to the container that has `address`, which is unique."""
    return VETH_PREFIX + IPv4Address(address).packed.hex()


def with_ipv6(address: str, network: NetworkSettings) -> tuple[str, ...]:
    """Return an address of a network, and its IPv6 counterpart if it has one."""
    if not network.subnet6:
        return (address,)
    return address, derive_ipv6(address, subnet=network.subnet, subnet6=network.subnet6)


def subnets_of(network: NetworkSettings) -> tuple[str, ...]:
    """Return the subnets in the order of `with_ipv6`."""
    return (network.subnet, network.subnet6) if network.subnet6 else (network.subnet,)


def host_length(address: str) -> int:
    """Return the prefix length of a host route to this address."""
    return 128 if ":" in address else 32


def tunnel_mtu(data_address: str, uplink_mtu: int, *, is_encrypted: bool) -> int:
    """Return the size of the largest packet that leaves an uplink unfragmented."""
    return (uplink_mtu or DEFAULT_MTU) - tunnel_overhead_bytes(data_address, is_encrypted=is_encrypted)


def link_mtu(network: NetworkSettings, data_address: str, uplink_mtu: int, *, uses_wireguard: bool = False) -> int:
    """Return the MTU of containers' links. The network's MTU can lower it; a local network has no tunnel overhead."""
    if network.is_local:
        mtu = network.mtu or uplink_mtu or DEFAULT_MTU
    else:
        # The proxy's network may become encrypted while its links exist.
        is_encrypted = uses_wireguard or network.is_encrypted or network.is_for_routes
        max_mtu = tunnel_mtu(data_address, uplink_mtu, is_encrypted=is_encrypted)
        mtu = min(network.mtu or max_mtu, max_mtu)
    return max(mtu, IPV6_MTU_MIN) if network.subnet6 else mtu
