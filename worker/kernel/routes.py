"""Read the networks that this host has routes to from `/proc/net/route`."""

import socket
import struct
from collections.abc import Iterable
from ipaddress import IPv4Network, collapse_addresses
from itertools import islice, takewhile
from pathlib import Path
from typing import NamedTuple

_FILE = Path("/proc/thread-self/net/route")
_PREFIX_LENGTH_MIN = 8
"""The shortest prefix of a route to a specific network. Shorter ones are catch-all routes, such as a VPN's."""

_OUR_LINKS = ("pyswarm", "psw")
ROUTED_MAX = 64
"""How many networks a node reports to the managers."""


class Route(NamedTuple):
    link: str
    network: IPv4Network


def routes() -> list[Route]:
    """Return the routes of the calling thread's network namespace."""
    return parse(_FILE.read_text())


def default_route_links() -> set[str]:
    """Return the links of the IPv4 default routes. The kernel lists those first, so a large table is not read."""
    with _FILE.open() as table:
        rows = takewhile(lambda row: int(row[1], 16) == 0, map(str.split, islice(table, 1, None)))
        return {row[0] for row in rows} - {"*"}  # a blackhole route has no link


def foreign_networks(host_routes: Iterable[Route]) -> list[IPv4Network]:
    """Return the networks that cluster networks must avoid, merged; only the largest if there are too many (pure).

    They include this node's local networks.
    """
    foreign = (route for route in host_routes if not route.link.startswith(_OUR_LINKS))
    merged = collapse_addresses(route.network for route in foreign)
    return sorted(sorted(merged, key=lambda network: network.prefixlen)[:ROUTED_MAX])


def parse(table: str) -> list[Route]:
    """Return a table's routes to specific networks (pure)."""
    parsed = []
    for line in table.splitlines()[1:]:
        link, destination, *_, mask = line.split()[:8]
        network = IPv4Network((_address(destination), _address(mask)))
        if network.prefixlen >= _PREFIX_LENGTH_MIN:
            parsed.append(Route(link, network))
    return parsed


def _address(packed: str) -> str:
    """Convert an address that the kernel printed as a number in host byte order."""
    return socket.inet_ntoa(struct.pack("=I", int(packed, 16)))
