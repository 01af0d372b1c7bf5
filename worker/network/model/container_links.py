"""Decide which links a container gets (pure).

It gets one link per network, starting at eth0, then one to the node's gateway, so that publishing a port never
renumbers them. If all its networks are internal, the gateway link is only for answering on published ports. The link to
the proxy's network has a separate name and affects none of this.
"""

import zlib
from collections.abc import Collection, Sequence
from itertools import count
from typing import Final

from msgspec import Struct

from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import NONE, MetadataAccess, PortMapping

Ports = Sequence[tuple[str, int, int]]
"""(protocol, published port, target port) of each port of a task. The protocol is `PortConfig.bound_protocol`."""

PROXY_LINK: Final = "proxy0"


class NetworkAddress(Struct, frozen=True):
    """A container's address on a network, and the ports that are mapped there."""

    network_id: str
    network_name: str
    address: str
    port_map: tuple[PortMapping, ...] = ()


class NetworkRequest(Struct, frozen=True):
    """A container's network configuration: either `addresses` on user-defined networks, or a `built_in` network."""

    id: str
    addresses: tuple[NetworkAddress, ...] = ()
    built_in: str = ""
    publishes: bool = False
    dns_servers: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    host_ports: tuple[tuple[str, int, int], ...] = ()
    """(protocol, published, target) of each host-mode port whose number is known."""
    on_proxy_network: NetworkAddress | None = None
    """Set for the proxy and for routed tasks. It is not among `addresses`."""
    is_proxy: bool = False
    metadata_access: MetadataAccess = MetadataAccess.DENIED


def overlay_links(request: NetworkRequest) -> dict[str, NetworkAddress]:
    """Return a container's links to the overlay namespace, by name."""
    links = {link_name(number): address for number, address in enumerate(request.addresses)}
    if request.on_proxy_network is not None:
        links[PROXY_LINK] = request.on_proxy_network
    return links


def link_name(number: int) -> str:
    return f"eth{number}"


def dns_route_metric(link: str) -> int:
    """Return a metric that differs for each link. DNS queries leave by the link with the lowest."""
    number = link.removeprefix("eth")
    is_numbered = link != number and number.isdecimal() and len(number) < 4
    return int(number) if is_numbered else 1000 + zlib.crc32(link.encode()) // 2


def gateway_link(request: NetworkRequest, networks: Sequence[NetworkSettings]) -> str:
    """Return the name of the link to the node's gateway, "" for none. `networks` are those of its addresses."""
    if request.built_in == NONE or (is_internal_only(networks) and not request.publishes):
        return ""
    return link_name(len(networks))


def is_internal_only(networks: Sequence[NetworkSettings]) -> bool:
    """Whether a container on these networks may not connect to anything outside them."""
    return bool(networks) and all(network.is_internal for network in networks)


def free_link(used_names: Collection[str]) -> str:
    """Return the name for an additional link of a container."""
    return next(name for name in map(link_name, count()) if name not in used_names)
