"""The Linux bridge of one local network, and its port to the DNS server. Methods block: call them from one thread."""

from contextlib import closing
from pathlib import Path

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.worker.kernel import namespaces, rtnetlink, sysctls
from pyswarm.worker.kernel.rtnetlink import NOT_FOUND, Neighbour, RetiredLinks, RtnetlinkSocket
from pyswarm.worker.network.host.plan import LOCAL_BRIDGE_GROUP
from pyswarm.worker.network.local_bridges import layout
from pyswarm.worker.network.local_bridges.layout import DNS_HARDWARE_ADDRESS, PORT_GROUP, LocalNetwork
from pyswarm.worker.network.repair.bridge_state import restore_bridge
from pyswarm.worker.network.repair.link_state import await_carrier, await_ipv6_address, restore_link


class BridgeDevice:
    """`rtnl` is in the host's namespace, as is the calling thread. The bridge's alias is the network's id."""

    def __init__(self, rtnl: RtnetlinkSocket, network: LocalNetwork, name: str, *, overlay_namespace: Path) -> None:
        self.network = network
        self.name = name
        self.index = 0
        self._rtnl = rtnl
        self._overlay_namespace = overlay_namespace

    def converge(self) -> list[str]:
        """Create the bridge and its DNS port, or restore them; return what differed. Raises FailedPrecondition."""
        restored = self._ensure_link()
        if not self.network.settings.subnet6 and sysctls.has_ipv6(self.name):
            # A container must not become the host's IPv6 router.
            restored += sysctls.set_for_link("ipv6", self.name, disable_ipv6=1)
        restored += restore_bridge(self._rtnl, self.name, layout.bridge_state(self.network))
        if namespaces.is_pinned(self._overlay_namespace):  # otherwise the overlay is about to pin it again
            restored += self._ensure_dns_port()
        return restored

    def await_traffic(self) -> None:
        """Wait until the bridge passes packets, which needs at least one working port."""
        await_carrier(self._rtnl, self.name)
        if gateway6 := self.network.options.gateway6_of(self.network.settings):
            await_ipv6_address(self._rtnl, gateway6)

    def forget_neighbours(self, *addresses: str) -> None:
        """Call this when addresses get a new owner, which may have a different hardware address."""

        def forget(rtnl: RtnetlinkSocket, index: int) -> None:
            entries = (Neighbour(index, address, DNS_HARDWARE_ADDRESS) for address in addresses if address)
            rtnl.execute(list(map(rtnetlink.del_neighbour, entries)), accept=NOT_FOUND)

        forget(self._rtnl, self.index)
        if namespaces.is_pinned(self._overlay_namespace):
            with namespaces.visit(self._overlay_namespace, RtnetlinkSocket) as overlay:
                if (link := overlay.state(self.network.dns_link)) is not None:
                    forget(overlay, link.ifindex)

    def retire(self, retired: RetiredLinks) -> None:
        """Free the bridge's name, addresses and routes now; `retired` deletes the links later."""
        if self.index:
            # IPv6 addresses disappear when the link goes down
            addresses = layout.bridge_state(self.network).without_ipv6().addresses
            self._rtnl.execute([rtnetlink.del_address(self.index, *address) for address in addresses], accept=NOT_FOUND)
            retired.add(self.name)
        retired.add(self.network.dns_port)
        if namespaces.is_pinned(self._overlay_namespace):
            with namespaces.visit(self._overlay_namespace, RtnetlinkSocket) as overlay:
                RetiredLinks(overlay).add(self.network.dns_link)

    def _ensure_link(self) -> list[str]:
        name, network = self.name, self.network
        link = self._rtnl.link(name)
        if link is not None and link.kind != "bridge":
            raise FailedPrecondition(
                f"link {name} of network {network.settings.name} is not a bridge",
                remedy=f"Delete or rename it on the node: `ip link delete {name}`.",
            )
        # A new bridge gets its hardware address at creation, but its alias only afterwards.
        if link is not None and not (
            link.ifindex == self.index or link.alias == network.id or link.hardware_address == network.hardware_address
        ):
            raise FailedPrecondition(
                f"the name {name} of the bridge of network {network.settings.name} is taken by another interface",
                remedy="Recreate the network, or delete that interface.",
            )
        if link is not None and (link.group, link.alias) == (LOCAL_BRIDGE_GROUP, network.id):
            self.index = link.ifindex
            return []
        requests = [rtnetlink.set_link(name, mtu=network.mtu, alias=network.id, group=LOCAL_BRIDGE_GROUP)]
        if link is None:
            # A bridge that was renamed would keep the addresses and routes.
            renamed = [dev.name for dev in self._rtnl.links() if dev.ifindex == self.index] if self.index else []
            requests[:0] = [*map(rtnetlink.del_link, renamed), rtnetlink.new_bridge(name, network.hardware_address)]
        self._rtnl.execute(requests)
        self.index = self._rtnl.existing_state(name).ifindex
        return [f"bridge {name}"]

    def _ensure_dns_port(self) -> list[str]:
        network, restored = self.network, []
        with closing(namespaces.NamespaceHandle(self._overlay_namespace)) as ns, ns.run(RtnetlinkSocket) as overlay:
            port = self._rtnl.link(network.dns_port)
            if port is None or overlay.state(network.dns_link) is None:
                overlay.execute([rtnetlink.del_link(network.dns_link)], accept=NOT_FOUND)
                self._rtnl.execute([rtnetlink.del_link(network.dns_port)], accept=NOT_FOUND)
                pair = rtnetlink.new_veth(
                    network.dns_port,
                    "",
                    index=0,
                    peer=network.dns_link,
                    peer_namespace=ns.descriptor,
                    peer_address=DNS_HARDWARE_ADDRESS,
                    mtu=network.mtu,
                )
                self._rtnl.execute([pair])
                port = None
            if port is None or (port.master, port.is_up, port.is_isolated) != (self.index, True, False):
                self._rtnl.execute(
                    [
                        rtnetlink.set_link(network.dns_port, group=PORT_GROUP),
                        rtnetlink.port_up(network.dns_port, bridge=self.index),
                        rtnetlink.port_isolated(network.dns_port, is_isolated=False),
                    ]
                )
                restored.append(f"veth {network.dns_port}")
            # The overlay namespace must not answer ARP on the bridge for its other addresses.
            restored += ns.run(lambda: sysctls.set_for_link("ipv4", network.dns_link, arp_ignore=8))
            restored += restore_link(overlay, network.dns_link, layout.dns_link_state(network))
            if restored:
                await_carrier(overlay, network.dns_link)
                await_carrier(self._rtnl, network.dns_port)
        return restored
