"""The allocatable host addresses of a network, as integers (pure)."""

from collections.abc import Container, Iterator
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network
from itertools import chain, count, islice
from math import gcd
from typing import Final, NamedTuple
from zlib import crc32

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.reasons import ReasonCode, StateReason

NETWORK_CACHE_SIZE: Final = 8_192

UPPER_HALF_ATTEMPTS: Final = 8
"""How many addresses `address_for` tries in the upper half of a subnet first. Tasks use the lower end."""

NETWORK_FULL_REMEDY: Final = (
    "Scale down a service on this network, or move services to a larger network: `pyswarm network create --subnet …`."
)


class Hosts(NamedTuple):
    """The addresses in `span` except the `reserved` ones: the gateway and the auxiliary addresses."""

    span: range
    reserved: frozenset[int]

    @property
    def capacity(self) -> int:
        return len(self.span) - sum(number in self.span for number in self.reserved)


def hosts_of(network: Network) -> Hosts:
    subnet = network.subnets[0]
    return _hosts(subnet.subnet, subnet.ip_range, (subnet.gateway, *subnet.aux_addresses.values()))


@lru_cache(maxsize=NETWORK_CACHE_SIZE)
def _hosts(subnet: str, ip_range: str, reserved: tuple[str, ...]) -> Hosts:
    whole, part = IPv4Network(subnet), IPv4Network(ip_range or subnet)
    first = max(int(whole.network_address) + 1, int(part.network_address))
    last = min(int(whole.broadcast_address) - 1, int(part.broadcast_address))
    return Hosts(range(first, last + 1), frozenset(int(IPv4Address(address)) for address in reserved))


def int_to_address(number: int) -> str:
    """Like `str(IPv4Address(number))`, but three times as fast. It runs for every task that is placed."""
    return f"{number >> 24}.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"


def address_to_int(address: str) -> int:
    """Parse an address that the allocator has written, without validation."""
    return int.from_bytes(map(int, address.split(".")), "big")


def address_for(snapshot: Snapshot, network: Network, name: str, *, taken: Container[str] = ()) -> str:
    """Return a free address for the object called `name`, or "" if the network is full.

    The search starts in the upper half, at a position derived from the name. A recreated object thus gets the address
    that its clients remember, and a new one rarely gets the address of an object that was just removed.
    """
    span, reserved = hosts_of(network)
    seed = crc32(name.casefold().encode())
    for number in chain(islice(_scattered(span[len(span) // 2 :], seed), UPPER_HALF_ATTEMPTS), _scattered(span, seed)):
        address = int_to_address(number)
        if number not in reserved and address not in taken and not snapshot.holder_of(address):
            return address
    return ""


def _scattered(span: range, seed: int) -> Iterator[int]:
    """Yield each number once, with a stride derived from `seed`. A stride of one would cluster the taken numbers."""
    if size := len(span):
        stride = next(n for n in count(1 + seed // size % size) if gcd(n, size) == 1)
        yield from (span[-1 - (seed + step * stride) % size] for step in range(size))


def no_address_reason(network: Network) -> StateReason:
    capacity = f"{hosts_of(network).capacity:,} in {network.subnets[0].subnet}"
    return ReasonCode.NO_ADDRESS.of(network=network.spec.name, capacity=capacity)
