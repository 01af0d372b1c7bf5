"""Parse subnets and IP addresses, and reject those that containers cannot use (pure)."""

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from pyswarm.proto.errors import InvalidArgument

AnySubnet = IPv4Network | IPv6Network

HOST_BITS_MIN: Final = 3
"""The smallest subnet has eight addresses (/29 in IPv4), five of them for containers and services."""

_CHARACTERS_MAX: Final = 64

_UNUSABLE: Final[tuple[tuple[AnySubnet, str], ...]] = (
    (IPv4Network("0.0.0.0/8"), "the addresses reserved for unconfigured hosts"),
    (IPv4Network("127.0.0.0/8"), "the loopback addresses"),
    (IPv4Network("169.254.0.0/16"), "the link-local addresses"),
    (IPv4Network("224.0.0.0/4"), "the multicast addresses"),
    (IPv4Network("240.0.0.0/4"), "the reserved addresses (class E), which identify nodes in tunnels"),
    (IPv6Network("::/8"), "the loopback and other reserved addresses"),
    (IPv6Network("fe80::/10"), "the link-local addresses"),
    (IPv6Network("ff00::/8"), "the multicast addresses"),
)


def parse_subnet(text: str) -> AnySubnet:
    """Parse ADDRESS/LENGTH. Raises InvalidArgument, also if ADDRESS has host bits set."""
    address, _, length = text.partition("/")
    remedy = "Use CIDR notation: 10.20.0.0/24, or fd00:20::/64."
    if len(text) > _CHARACTERS_MAX or "%" in text or not length.isdigit():
        raise InvalidArgument(f"invalid subnet {text!r}", remedy=remedy)
    try:
        subnet = ip_network(text, strict=False)
    except ValueError as error:
        raise InvalidArgument(f"invalid subnet {text!r}", remedy=remedy) from error
    if subnet.network_address != ip_address(address):
        raise InvalidArgument(f"{text} has host bits set", remedy=f"Write {subnet}.")
    return subnet


def parse_usable_subnet(text: str) -> AnySubnet:
    """Like `parse_subnet`, but also reject subnets that are reserved or too small for containers."""
    subnet = parse_subnet(text)
    for other, what in _UNUSABLE:
        if other.version == subnet.version and subnet.overlaps(other):
            raise InvalidArgument(
                f"{text} overlaps {other}, {what}",
                remedy="Use private addresses from 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 or fd00::/8.",
            )
    max_length = subnet.max_prefixlen - HOST_BITS_MIN
    if subnet.prefixlen > max_length:
        raise InvalidArgument(
            f"{text} is too small for a gateway, a service and its tasks",
            remedy=f"Give /{max_length} or a larger subnet.",
        )
    return subnet


def parse_address(text: str) -> IPv4Address | IPv6Address:
    """Raises InvalidArgument."""
    remedy = "Write it without a prefix length: 10.20.0.5."
    if len(text) > _CHARACTERS_MAX or "%" in text:
        raise InvalidArgument(f"invalid IP address {text!r}", remedy=remedy)
    try:
        return ip_address(text)
    except ValueError as error:
        raise InvalidArgument(f"invalid IP address {text!r}", remedy=remedy) from error
