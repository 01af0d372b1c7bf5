"""The addresses, neighbours and routes of the two ends of a container's overlay veth pair (no I/O).

Each end has the other as its only, permanent neighbour. There is no ARP, so no entry can be stale, and none counts
towards the 1,024 neighbours that all namespaces of a host share.

The DNS server's address, 127.0.0.11, is routed over the link, because a NAT rule would slow down every packet of the
container. No other loopback address is reachable that way, because the overlay namespace forwards none.
"""

from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.worker.kernel import rtnetlink
from pyswarm.worker.kernel.rtnetlink import LOCAL_TABLE, Neighbour, Request, Route
from pyswarm.worker.network.host.plan import hardware_address_of
from pyswarm.worker.network.model.container_links import dns_route_metric
from pyswarm.worker.network.overlay.layout import host_length, subnets_of, with_ipv6
from pyswarm.worker.network.repair.link_state import LinkState, setup_requests

_GATEWAY6 = "fe80::1"

_LOCAL_METRIC = 2000
"""Higher than that of routes to other nodes, so that an address reassigned to a remote container is routed there."""


def inner_requests(address: str, network: NetworkSettings, link: str, index: int) -> list[Request]:
    """Return the requests that set up the container's end."""
    requests = setup_requests(inner_state(address, network, link), index, add_route=rtnetlink.put_route)
    return [rtnetlink.route_loopback_addresses(index), *requests]


def inner_state(address: str, network: NetworkSettings, link: str) -> LinkState:
    """Return a container's addresses on a link, and the routes to its subnets and to the DNS server."""
    addresses, neighbours, routes = [], [], []
    for ip, subnet, gateway in zip(
        with_ipv6(address, network), subnets_of(network), (network.gateway, _GATEWAY6), strict=False
    ):
        prefix, _, length = subnet.partition("/")
        addresses.append((ip, int(length)))
        neighbours.append(Neighbour(0, gateway, hardware_address_of(network.gateway)))
        routes.append(Route(prefix, int(length), 0, gateway, is_on_link=":" not in ip))
    metric = dns_route_metric(link)
    # Use the local table, which is consulted first and has all other loopback addresses.
    dns_route = Route(
        EMBEDDED_DNS_ADDRESS, 32, 0, network.gateway, is_on_link=True, source=address, table=LOCAL_TABLE, metric=metric
    )
    if not network.is_for_routes:
        routes.append(dns_route)
    return LinkState(
        addresses=tuple(addresses), has_prefix_routes=False, neighbours=tuple(neighbours), routes=tuple(routes)
    )


def outer_neighbours(address: str, network: NetworkSettings, index: int, hardware_address: str) -> list[Neighbour]:
    return [Neighbour(index, ip, hardware_address) for ip in with_ipv6(address, network)]


def outer_routes(address: str, network: NetworkSettings, index: int) -> list[Route]:
    """Use the gateway as the source of ICMP errors: a container with rp_filter accepts no other on this link."""
    return [
        Route(ip, host_length(ip), index, source="" if ":" in ip else network.gateway, metric=_LOCAL_METRIC)
        for ip in with_ipv6(address, network)
    ]
