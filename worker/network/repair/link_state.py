"""The desired state of one link, and the rtnetlink requests that create it or restore what is missing.

Only what is listed is compared: addresses, routes and neighbours that others have added are left alone.
"""

import time
from collections.abc import Callable, Collection
from ipaddress import ip_network
from typing import NamedTuple

from pyswarm.common.log import get_logger
from pyswarm.worker.kernel import rtnetlink
from pyswarm.worker.kernel.rtnetlink import (
    EXISTS,
    KERNEL_PROTOCOL,
    MAIN_TABLE,
    Link,
    Neighbour,
    Request,
    Route,
    RtnetlinkSocket,
)

log = get_logger(__name__)

ETHERNET_MTU = 1500

_READY_SECONDS = 2.0
_POLL_SECONDS = 0.0002

_IPV6_PREFIX_METRIC = 256
"""The metric of the route that the kernel adds for the subnet of an IPv6 address."""


class LinkState(NamedTuple):
    """A link that is up. The `link` field of its neighbours and routes is 0, because the index can change.

    `addresses` are (address, prefix length). Without `has_prefix_routes` the kernel adds no route for their subnets.
    """

    minimum_mtu: int = 0
    hardware_address: str = ""
    addresses: tuple[tuple[str, int], ...] = ()
    has_prefix_routes: bool = True
    neighbours: tuple[Neighbour, ...] = ()
    routes: tuple[Route, ...] = ()

    def without_ipv6(self) -> "LinkState":
        return self._replace(
            addresses=tuple(address for address in self.addresses if ":" not in address[0]),
            neighbours=tuple(neighbour for neighbour in self.neighbours if ":" not in neighbour.address),
            routes=tuple(route for route in self.routes if ":" not in route.destination),
        )


Repairs = dict[str, list[Request]]
"""The requests that restore each missing item, in the order to send them, keyed by a description for the log."""


def prefix_route(network: str, prefix_length: int, address: str) -> Route:
    """Return the route that the kernel adds when a link gets `address`."""
    if ":" in address:
        return Route(network, prefix_length, protocol=KERNEL_PROTOCOL, metric=_IPV6_PREFIX_METRIC)
    return Route(network, prefix_length, source=address, protocol=KERNEL_PROTOCOL)


def subnet_state(*addresses: tuple[str, int]) -> LinkState:
    """Return the state of a link with these addresses, and the routes that the kernel adds for their subnets."""
    routes = (prefix_route(str(ip_network((ip, length), strict=False)[0]), length, ip) for ip, length in addresses)
    return LinkState(addresses=addresses, routes=tuple(routes))


def setup_requests(state: LinkState, index: int, *, add_route: Callable[[Route], Request]) -> list[Request]:
    """Return the requests that give a new link its addresses, neighbours and routes."""
    return [
        *(rtnetlink.new_address(index, *address, has_route=state.has_prefix_routes) for address in state.addresses),
        *(rtnetlink.put_neighbour(neighbour._replace(link=index)) for neighbour in state.neighbours),
        *(add_route(route._replace(link=index)) for route in state.routes if route.protocol != KERNEL_PROTOCOL),
    ]


def await_carrier(rtnl: RtnetlinkSocket, *names: str) -> None:
    """Wait until these links pass packets, because a lost one is only retransmitted after a second."""
    _wait_until(lambda: all(map(rtnl.has_carrier, names)), f"link {' and '.join(names)}")


def await_ipv6_address(rtnl: RtnetlinkSocket, address: str) -> None:
    """Wait until an IPv6 address receives packets: the kernel activates it asynchronously."""
    _wait_until(lambda: rtnl.is_local_address(address), f"address {address}")


def restore_link(rtnl: RtnetlinkSocket, name: str, state: LinkState) -> list[str]:
    """Restore the link `name`, which must exist, and return what was restored."""
    return apply_repairs(rtnl, find_repairs(rtnl, rtnl.existing_link(name), state))


def find_repairs(rtnl: RtnetlinkSocket, link: Link, state: LinkState, *, accepts_other_routes: bool = False) -> Repairs:
    """Read a link's state from the kernel and compare it with `state`.

    With `accepts_other_routes`, a route counts as present if its destination is routed in any other way.
    """
    index = link.ifindex
    tables = {route.table for route in state.routes}
    routes = [route for table in tables for route in rtnl.routes(table, link=0 if accepts_other_routes else index)]
    key = _destination if accepts_other_routes else _destination_and_gateway
    existing = set(map(key, routes))
    return _repairs(
        link,
        state,
        addresses={entry[1:] for entry in rtnl.addresses(link=index)} if state.addresses else (),
        neighbours=rtnl.neighbours(index) if state.neighbours else (),
        missing_routes=[route for route in state.routes if key(route) not in existing],
    )


def apply_repairs(rtnl: RtnetlinkSocket, repairs: Repairs) -> list[str]:
    rtnl.execute([request for requests in repairs.values() for request in requests], accept=EXISTS)
    return list(repairs)


def describe_route(route: Route) -> str:
    table = "" if route.table == MAIN_TABLE else f" table {route.table}"
    return f"route {route.destination}/{route.prefix_length}{table}"


def _wait_until(is_ready: Callable[[], bool], subject: str) -> None:
    """A timeout is only logged, so that it does not fail the container."""
    deadline = time.monotonic() + _READY_SECONDS
    while not is_ready():
        if time.monotonic() >= deadline:
            log.warning("timed out waiting for a link to come up", subject=subject, seconds=_READY_SECONDS)
            return
        time.sleep(_POLL_SECONDS)


def _repairs(
    link: Link,
    state: LinkState,
    *,
    addresses: Collection[tuple[str, int]],
    neighbours: Collection[Neighbour],
    missing_routes: Collection[Route],
) -> Repairs:
    name, index = link.name, link.ifindex
    repairs: Repairs = {}
    if link.master:
        repairs[f"{name} nomaster"] = [rtnetlink.release_port(name)]
    if state.hardware_address and link.hardware_address != state.hardware_address:
        repairs[f"{name} MAC address"] = [rtnetlink.set_hardware_address(name, state.hardware_address)]
        neighbours = ()  # the kernel flushes them when the MAC address changes
    if link.mtu < state.minimum_mtu:
        repairs[f"{name} mtu {state.minimum_mtu}"] = [rtnetlink.set_link(name, mtu=state.minimum_mtu)]
    if not link.is_up:
        repairs[f"{name} up"] = [rtnetlink.link_up(index)]
    for address, length in state.addresses:
        if (address, length) not in addresses:
            request = rtnetlink.new_address(index, address, length, has_route=state.has_prefix_routes)
            repairs[f"{name} address {address}/{length}"] = [request]
    for neighbour in (entry._replace(link=index) for entry in state.neighbours):
        if neighbour not in neighbours:
            repairs[f"{name} neighbour {neighbour.address}"] = [rtnetlink.put_neighbour(neighbour)]
    for route in missing_routes:
        repairs[f"{name} {describe_route(route)}"] = [rtnetlink.put_route(route._replace(link=index))]
    return repairs


def _destination(route: Route) -> tuple[object, ...]:
    """Any default route replaces ours, whatever its metric."""
    return route.table, route.destination, route.prefix_length, route.metric if route.prefix_length else 0


def _destination_and_gateway(route: Route) -> tuple[object, ...]:
    return *_destination(route), route.gateway
