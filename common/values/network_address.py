"""Classify IP addresses, and derive an endpoint's IPv6 address from the IPv4 address that managers allocate (pure)."""

from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address

CACHE_SIZE = 1_024


def derive_ipv6(address: str, *, subnet: str, subnet6: str) -> str:
    """Return the address at the same offset in `subnet6` as `address` has in `subnet`."""
    return str(IPv6Address(int(IPv4Address(address)) + _subnet_offset(subnet, subnet6)))


def underlying_ipv4(address: str, *, subnet: str, subnet6: str) -> str:
    """Undo `derive_ipv6`. Any other address is returned as it is."""
    if ":" not in address or not subnet6:
        return address
    number = int(IPv6Address(address)) - _subnet_offset(subnet, subnet6)
    return str(IPv4Address(number)) if 0 <= number < 1 << 32 else address


@lru_cache(maxsize=CACHE_SIZE)
def _subnet_offset(subnet: str, subnet6: str) -> int:
    return int(IPv6Network(subnet6).network_address) - int(IPv4Network(subnet).network_address)


def unmapped_address(text: str | bytes) -> IPv4Address | IPv6Address:
    """Parse a textual or packed address, and convert `::ffff:127.0.0.1` to `127.0.0.1`. Raises ValueError.

    Whether `is_loopback`, `is_link_local` and the like look into an IPv4-mapped address depends on Python's version.
    """
    address = ip_address(text)
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def is_public(text: str) -> bool:
    """Whether `text` is a unicast IP address that is routed on the internet."""
    try:
        address = unmapped_address(text)
    except ValueError:
        return False
    return address.is_global and not address.is_multicast


def is_public_ipv4(text: str) -> bool:
    """Whether `text` could be the address of a NAT router on the internet."""
    return ":" not in text and is_public(text)


def is_remote_host_address(text: str) -> bool:
    """Whether `text` is an IPv4 address that refers to the same remote machine from every node.

    Link-local addresses, which include the clouds' metadata services, do not.
    """
    try:
        address = IPv4Address(text)
    except ValueError:
        return False
    is_this_network = not address.packed[0]
    is_special = address.is_loopback or address.is_link_local or address.is_multicast or address.is_reserved
    return not (is_this_network or is_special)
