"""Create and repair the bridge and containers' veth pairs, with their addresses and routes, over rtnetlink."""

import errno
import os
import socket
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.worker.kernel import namespaces, rtnetlink, sysctls
from pyswarm.worker.kernel.routes import default_route_links
from pyswarm.worker.kernel.rtnetlink import (
    EXISTS,
    LOOPBACK_INDEX,
    NOT_FOUND,
    Link,
    RetiredLinks,
    Route,
    RtnetlinkSocket,
)
from pyswarm.worker.network.host.ipam import GATEWAY6, SUBNET6, address6_of
from pyswarm.worker.network.host.joining import DEFAULT_OPTIONS, AttachOptions
from pyswarm.worker.network.host.plan import BRIDGE, hardware_address_of
from pyswarm.worker.network.repair.bridge_state import PortState, restore_bridge
from pyswarm.worker.network.repair.link_state import (
    ETHERNET_MTU,
    LinkState,
    await_carrier,
    await_ipv6_address,
    setup_requests,
    subnet_state,
)

_INNER_INDEX = 1000
"""Fixed, so that the following requests can be sent in one batch; above the indexes of a namespace's built-in links."""

_SUBNET6_GATEWAY = str(SUBNET6.network_address + 1)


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
        self.restore_bridge([(address, prefix_length)], has_ipv6=False)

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
        self, gateways: Collection[tuple[str, int]], *, has_ipv6: bool, hardware_address: str = ""
    ) -> list[str]:
        """Restore the attributes, sysctls, addresses and routes of the existing bridge; return what differed."""
        state = subnet_state(*gateways, *([(_SUBNET6_GATEWAY, SUBNET6.prefixlen)] if has_ipv6 else []))
        link_local = ((GATEWAY6, SUBNET6.prefixlen),) if has_ipv6 else ()
        state = LinkState(ETHERNET_MTU, hardware_address, state.addresses + link_local, routes=state.routes)
        return sysctls.set_sysctls({"ipv4/ip_forward": 1}) + restore_bridge(self.rtnl, BRIDGE, state)

    def restore_uplink_forwarding(self, data_address: str) -> list[str]:
        """Enable IPv4 forwarding on the links with a default route or the data address, and on no others."""
        indexes = [addr.link for addr in self.rtnl.addresses(family=socket.AF_INET) if addr.address == data_address]
        restored = []
        for name in sorted({*default_route_links(), *map(socket.if_indextoname, indexes)}):
            with suppress(FileNotFoundError):  # the link was deleted since
                restored += sysctls.set_for_link("ipv4", name, forwarding=1)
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
            self.rtnl.execute(port_state(bridge).requests(name), accept=NOT_FOUND)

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

        Returns only once packets pass. Idempotent.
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
            # A new link is not isolated, which saves two of the requests of `PortState`.
            self.rtnl.execute([rtnetlink.port_up(name, bridge=bridge), rtnetlink.port_hairpin(name)])
            # The address's previous owner may have had another hardware address.
            addresses = (address, address6_of(address)) if options.has_ipv6 else (address,)
            stale_neighbours = (rtnetlink.Neighbour(bridge, ip, hardware_address_of(address)) for ip in addresses)
            self.rtnl.execute(list(map(rtnetlink.del_neighbour, stale_neighbours)), accept=NOT_FOUND)
            await_carrier(rtnl, options.link)
            await_carrier(self.rtnl, name, BRIDGE)
            if options.has_ipv6:
                await_ipv6_address(rtnl, address6_of(address))
                for gateway6 in (GATEWAY6, _SUBNET6_GATEWAY):
                    await_ipv6_address(self.rtnl, gateway6)

    def delete(self, name: str) -> None:
        """Delete a link and its peer, if it exists."""
        self.rtnl.execute([rtnetlink.del_link(name)], accept=NOT_FOUND)


def container_link_state(address: str, prefix_length: int, gateway: str, options: AttachOptions) -> LinkState:
    """Return the desired state of a container's link to the bridge."""
    addresses, default_routes = [(address, prefix_length)], [Route("0.0.0.0", 0, gateway=gateway)]
    if options.has_ipv6:
        addresses.append((address6_of(address), SUBNET6.prefixlen))
        default_routes.append(Route("::", 0, gateway=GATEWAY6))
    state, hardware_address = subnet_state(*addresses), options.hardware_address or hardware_address_of(address)
    return LinkState(ETHERNET_MTU, hardware_address, state.addresses, routes=(*state.routes, *default_routes))


def port_state(bridge_index: int) -> PortState:
    return PortState(BRIDGE, bridge_index, ETHERNET_MTU)


def create_empty_namespace(namespace: Path) -> None:
    """Create a namespace with only a loopback interface. Idempotent."""
    with namespaces.create_and_run_here(namespace, RtnetlinkSocket) as rtnl:
        rtnl.execute([rtnetlink.link_up(LOOPBACK_INDEX)])
