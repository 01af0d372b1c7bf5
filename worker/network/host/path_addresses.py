"""Path addresses: what a connection is DNATed to between its entry node and the node that serves it (pure).

One address encodes both nodes. The entry node finds the target in it and the target finds the return path, so neither
needs a connection mark, and a client's connections from one port through two entry nodes stay distinct. IPv4
uses class E, which is not routed and has 28 bits: 14 for each node number.
"""

from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address

from pyswarm.worker.network.host.plan import IPV4, Family

_NUMBER_BITS = 14
_NUMBER_MASK = (1 << _NUMBER_BITS) - 1

NUMBER_MAX = _NUMBER_MASK - 1
"""The highest node number in the mesh: the next one could produce the broadcast address 255.255.255.255."""

_BASE = int(IPv4Address("240.0.0.0"))
_BASE6 = int(IPv6Address("fd70:7377:6d65:7368::"))
"""The bytes spell "pswmesh"."""

_CACHE_SIZE = 1 << 15


@lru_cache(maxsize=_CACHE_SIZE)
def path_address(family: Family, *, entry: int, node: int) -> str:
    """Return the address that the node `entry` uses to forward connections to `node`. No node has the number 0."""
    offset = entry << _NUMBER_BITS | node
    return str(IPv4Address(_BASE + offset) if family == IPV4 else IPv6Address(_BASE6 + offset))


def ends_of(address: str) -> tuple[int, int] | None:
    """Return the entry node and the target node that a path address encodes; None for any other address."""
    offset = int(ip_address(address)) - (_BASE6 if ":" in address else _BASE)
    return (offset >> _NUMBER_BITS, offset & _NUMBER_MASK) if 0 <= offset < 1 << 2 * _NUMBER_BITS else None


def entry_prefix_length(family: Family) -> int:
    """Return the length of the prefix that all path addresses from one entry node share."""
    return (32 if family == IPV4 else 128) - _NUMBER_BITS


def mask_of_node(family: Family) -> str:
    """Return the mask that reduces a path address to `path_address(entry=0)`."""
    entry_bits = _NUMBER_MASK << _NUMBER_BITS
    return str(IPv4Address((1 << 32) - 1 - entry_bits) if family == IPV4 else IPv6Address((1 << 128) - 1 - entry_bits))
