"""Create and repair the bridge and containers' veth pairs, with their addresses and routes, over rtnetlink."""

import errno
import os
import socket
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from ipaddress import IPv4Network
from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.worker.kernel import namespaces, rtnetlink, sysctls
from pyswarm.worker.kernel.routes import default_route_links
from pyswarm.worker.kernel.rtnetlink import (
    EXISTS,
    LOCAL_TABLE,
    LOOPBACK_INDEX,
    NOT_FOUND,
    Link,
    Request,
    RetiredLinks,
    Route,
    RtnetlinkSocket,
)
from pyswarm.worker.network.host.ipam import GATEWAY6, SUBNET6, address6_of
from pyswarm.worker.network.host.joining import DEFAULT_OPTIONS, AttachOptions
from pyswarm.worker.network.host.plan import BRIDGE, hardware_address_of
from pyswarm.worker.network.repair.link_state import ETHERNET_MTU, LinkState, prefix_route, restore_link, setup_requests

log = get_logger(__name__)

_INNER_INDEX = 1000
"""Fixed, so that the following requests can be sent in one batch; above the indexes of a namespace's built-in links."""

_CARRIER_SECONDS = 2.0
_POLL_SECONDS = 0.0002

_IPV6_GATEWAYS = (GATEWAY6, str(SUBNET6.network_address + 1))


class Links:
    """The links of this node. Methods block briefly: call them from a worker thread, one at a time."""

    def __init__(self) -> None:
        self.rtnl = RtnetlinkSocket()
        self.retired = RetiredLinks(self.rtnl)
        self._namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)

    def close(self) -> None:
        self.rtnl.close()
        os.close(self._namespace)

    def ensure_bridge(self, address: str, prefix_length: int) -> None:
        """Create the node's bridge with its address, and enable forwarding. Idempotent.

        An existing bridge keeps its addresses, since containers use them.
        """
        # Set a fixed hardware address. Otherwise the bridge takes the lowest of its ports', and every container briefly
        # loses its gateway when that port's container exits.
        self.rtnl.execute([rtnetlink.new_bridge(BRIDGE, hardware_address_of(address))], accept=EXISTS)
        index = socket.if_nametoindex(BRIDGE)
        self.rtnl.execute([rtnetlink.link_up(index)])
        self.rtnl.execute([rtnetlink.new_address(index, address, prefix_length)], accept=EXISTS)
        _set_ipv4_sysctls()

    def ensure_ipv6(self) -> None:
        """Make the bridge the IPv6 gateway too. Idempotent. Raises FailedPrecondition without IPv6."""
        _set_ipv6_sysctls()
        index = socket.if_nametoindex(BRIDGE)
        self.rtnl.execute(
            [rtnetlink.new_address(index, gateway, SUBNET6.prefixlen) for gateway in _IPV6_GATEWAYS], accept=EXISTS
        )

    def bridge(self) -> Link | None:
        """Return the bridge if it exists. Raises FailedPrecondition if another kind of link has its name."""
        link = self.rtnl.link(BRIDGE)
        if link is not None and link.kind != "bridge":
            raise FailedPrecondition(
                f"link {BRIDGE} is not a bridge, and pyswarm needs that interface name for its own bridge",
                remedy=f"Delete or rename it on the node: `ip link delete {BRIDGE}`.",
            )
        return link

    def restore_bridge(
        self, gateways: Collection[tuple[str, int]], *, hardware_address: str, has_ipv6: bool
    ) -> list[str]:
        """Restore the attributes, sysctls, addresses and routes of the existing bridge; return what differed."""
        # The MTU comes first: below 1280 a link has no IPv6 sysctls.
        restored = restore_link(self.rtnl, BRIDGE, LinkState(ETHERNET_MTU, hardware_address))
        restored += _set_ipv4_sysctls()
        if has_ipv6:
            restored += _set_ipv6_sysctls()
            route = prefix_route(str(SUBNET6.network_address), SUBNET6.prefixlen, GATEWAY6)
            addresses = tuple((gateway, SUBNET6.prefixlen) for gateway in _IPV6_GATEWAYS)
            restored += restore_link(self.rtnl, BRIDGE, LinkState(addresses=addresses, routes=(route,)))
        routes = tuple(_subnet_route(*gateway) for gateway in gateways)
        restored += restore_link(self.rtnl, BRIDGE, LinkState(addresses=tuple(gateways), routes=routes))
        return restored + restore_local_routes(self.rtnl, BRIDGE, [address for address, _ in gateways])

    def restore_uplink_forwarding(self, data_address: str) -> list[str]:
        """Enable IPv4 forwarding on the links with a default route or the data address, and on no others."""
        indexes = [addr.link for addr in self.rtnl.addresses(family=socket.AF_INET) if addr.address == data_address]
        restored = []
        for name in sorted({*default_route_links(), *map(socket.if_indextoname, indexes)}):
            with suppress(FileNotFoundError):  # the link was deleted since
                restored += sysctls.set_for_link("ipv4", name, forwarding=1)
        return restored

    def restore_port(self, link: Link, bridge: int) -> list[str]:
        """Restore the host end of a container's veth pair as a port of the bridge; return what differed."""
        name, is_port = link.name, link.master == bridge
        checks = {
            f"master {BRIDGE}": is_port,
            "up": link.is_up,
            f"mtu {ETHERNET_MTU}": link.mtu >= ETHERNET_MTU,
            "hairpin on": link.has_hairpin or not is_port,
            "isolated off": not link.is_isolated,
        }
        restored = [f"{name} {setting}" for setting, is_correct in checks.items() if not is_correct]
        if restored:
            resize = rtnetlink.set_link(name, mtu=max(link.mtu, ETHERNET_MTU))
            requests = [resize, *_port_requests(name, bridge), rtnetlink.port_isolated(name, is_isolated=False)]
            self.rtnl.execute(requests, accept=NOT_FOUND)
        return restored

    def delete_inner_end(self, namespace: Path) -> None:
        """Delete a container's end of its veth pair, which is still there if the host end was renamed or moved."""
        with namespaces.visit(namespace, RtnetlinkSocket) as rtnl:
            ends = [link.name for link in rtnl.links() if link.ifindex == _INNER_INDEX and link.kind == "veth"]
            rtnl.execute(list(map(rtnetlink.del_link, ends)), accept=NOT_FOUND)

    def add_bridge_ports(self, names: Iterable[str]) -> None:
        """Add these links to the bridge, skipping those that do not exist."""
        bridge, existing = socket.if_nametoindex(BRIDGE), {link.name for link in self.rtnl.links()}
        for name in existing.intersection(names):
            self.rtnl.execute(_port_requests(name, bridge), accept=NOT_FOUND)

    def remove_bridge_address(self, address: str, prefix_length: int) -> None:
        """Remove an address from the node's bridge, with the route to its subnet."""
        index = socket.if_nametoindex(BRIDGE)
        self.rtnl.execute([rtnetlink.del_address(index, address, prefix_length)], accept=(errno.EADDRNOTAVAIL,))

    def create_veth(
        self,
        name: str,
        namespace: Path,
        address: str,
        prefix_length: int,
        gateway: str,
        options: AttachOptions = DEFAULT_OPTIONS,
    ) -> None:
        """Create a namespace and connect it to the bridge with a veth pair, whose inner end gets `address`.

        Returns only once packets pass, because a lost one is only retransmitted after a second. Idempotent.
        """
        bridge = socket.if_nametoindex(BRIDGE)
        state = container_link_state(address, prefix_length, gateway, options)
        requests = [
            rtnetlink.new_veth(
                options.link,
                state.hardware_address,
                index=_INNER_INDEX,
                peer=name,
                peer_namespace=self._namespace,
            ),
            rtnetlink.link_up(LOOPBACK_INDEX),
            *setup_requests(state, _INNER_INDEX, add_route=rtnetlink.new_route),
        ]
        with namespaces.create_and_run_here(namespace, RtnetlinkSocket) as rtnl:
            rtnl.execute(requests, accept=EXISTS)
            self.rtnl.execute(_port_requests(name, bridge))
            # The address's previous owner may have had another hardware address.
            addresses = (address, address6_of(address)) if options.has_ipv6 else (address,)
            stale_neighbours = (rtnetlink.Neighbour(bridge, ip, hardware_address_of(address)) for ip in addresses)
            self.rtnl.execute(list(map(rtnetlink.del_neighbour, stale_neighbours)), accept=NOT_FOUND)
            await_carrier((rtnl, options.link), (self.rtnl, name), (self.rtnl, BRIDGE))
            if options.has_ipv6:
                await_ipv6_address(rtnl, address6_of(address))
                for gateway6 in _IPV6_GATEWAYS:
                    await_ipv6_address(self.rtnl, gateway6)

    def delete(self, name: str) -> None:
        """Delete a link and its peer, if it exists."""
        self.rtnl.execute([rtnetlink.del_link(name)], accept=NOT_FOUND)


def container_link_state(address: str, prefix_length: int, gateway: str, options: AttachOptions) -> LinkState:
    """Return the desired state of a container's link to the bridge."""
    addresses = [(address, prefix_length)]
    routes = [_subnet_route(address, prefix_length), Route("0.0.0.0", 0, gateway=gateway)]
    if options.has_ipv6:
        address6 = address6_of(address)
        addresses.append((address6, SUBNET6.prefixlen))
        routes += [
            prefix_route(str(SUBNET6.network_address), SUBNET6.prefixlen, address6),
            Route("::", 0, gateway=GATEWAY6),
        ]
    hardware_address = options.hardware_address or hardware_address_of(address)
    return LinkState(ETHERNET_MTU, hardware_address, tuple(addresses), routes=tuple(routes))


def create_empty_namespace(namespace: Path) -> None:
    """Create a namespace with only a loopback interface. Idempotent."""
    with namespaces.create_and_run_here(namespace, RtnetlinkSocket) as rtnl:
        rtnl.execute([rtnetlink.link_up(LOOPBACK_INDEX)])


def restore_local_routes(rtnl: RtnetlinkSocket, name: str, addresses: Collection[str]) -> list[str]:
    """Restore the routes that make a link's IPv4 addresses local; return those that were missing."""
    index = rtnl.existing_state(name).ifindex
    missing = sorted(set(addresses) - {route.destination for route in rtnl.routes(LOCAL_TABLE, link=index)})
    rtnl.execute([rtnetlink.put_route(rtnetlink.local_route(address, 32, index)) for address in missing])
    return [f"{name} local route {address}" for address in missing]


def await_ipv6_address(rtnl: RtnetlinkSocket, address: str) -> None:
    """Return once an IPv6 address receives packets: the kernel activates it asynchronously."""
    deadline = time.monotonic() + _CARRIER_SECONDS
    while not rtnl.is_local_address(address):
        if time.monotonic() >= deadline:
            log.warning("timed out waiting for an IPv6 address", address=address, seconds=_CARRIER_SECONDS)
            return
        time.sleep(_POLL_SECONDS)


def _subnet_route(address: str, prefix_length: int) -> Route:
    network = IPv4Network((address, prefix_length), strict=False).network_address
    return prefix_route(str(network), prefix_length, address)


def _set_ipv4_sysctls() -> list[str]:
    changed = sysctls.set_sysctls({"ipv4/ip_forward": 1})
    # route_localnet lets the machine itself reach published ports at 127.0.0.1.
    return changed + sysctls.set_for_link("ipv4", BRIDGE, forwarding=1, route_localnet=1)


def _set_ipv6_sysctls() -> list[str]:
    return sysctls.forward_ipv6() + sysctls.set_for_link("ipv6", BRIDGE, accept_ra=0, disable_ipv6=0)


def _port_requests(name: str, bridge: int) -> list[Request]:
    # With Docker's br_netfilter, the bridge itself applies the packet filter's rules, including the one that sends a
    # task's packet for a published port back to the same task.
    return [rtnetlink.port_up(name, bridge=bridge), rtnetlink.port_hairpin(name)]


def await_carrier(*links: tuple[RtnetlinkSocket, str]) -> None:
    """Wait until all these links pass packets. A timeout is only logged, so that it does not fail the task."""
    deadline = time.monotonic() + _CARRIER_SECONDS
    for rtnl, name in links:
        if not rtnl.await_carrier(name, deadline=deadline):
            log.warning("timed out waiting for a link to come up", link=name, seconds=_CARRIER_SECONDS)
            return
