"""Create, change and restore containers' veth pairs to local bridges. Methods block: call them from one thread."""

from collections.abc import Iterable, Mapping
from contextlib import closing

from pyswarm.proto.errors import AlreadyExists
from pyswarm.worker.kernel import namespaces, rtnetlink, sysctls
from pyswarm.worker.kernel.rtnetlink import NOT_FOUND, Link, RetiredLinks, RtnetlinkSocket
from pyswarm.worker.network.local_bridges import layout
from pyswarm.worker.network.local_bridges.device import BridgeDevice
from pyswarm.worker.network.local_bridges.layout import PORT_GROUP, BridgePort
from pyswarm.worker.network.repair.bridge_state import PortState, restore_port
from pyswarm.worker.network.repair.container_ends import ContainerEnd
from pyswarm.worker.network.repair.link_state import await_carrier, await_ipv6_address, setup_requests
from pyswarm.worker.network.repair.periodic_repair import log_restored
from pyswarm.worker.network.repair.veth_repair import VethRepair
from pyswarm.worker.network.standalone.link_options import apply_link_options


class BridgeVeths(VethRepair[BridgePort]):
    """`bridges` is a live view, by network id."""

    def __init__(self, rtnl: RtnetlinkSocket, retired: RetiredLinks, bridges: Mapping[str, BridgeDevice]) -> None:
        super().__init__(rtnl)
        self._retired = retired
        self._bridges = bridges
        self._host = namespaces.NamespaceHandle()

    def create(self, port: BridgePort) -> None:
        """Once this returns, packets pass. Raises AlreadyExists if the container has another link of that name."""
        try:
            self._create(port)
            self._mark_complete(port)
        except BaseException:
            self._rtnl.execute([rtnetlink.del_link(port.name)], accept=NOT_FOUND)
            raise
        self.adopt(port)

    def move_default_routes(self, old: BridgePort, new: BridgePort) -> None:
        with namespaces.visit(new.namespace, RtnetlinkSocket) as inner_rtnl:
            index = inner_rtnl.existing_state(new.attachment.link).ifindex
            before, after = old.default_gateways, new.default_gateways
            removed = [layout.default_route(gateway)._replace(link=index) for gateway in sorted(before - after)]
            added = [layout.default_route(gateway)._replace(link=index) for gateway in sorted(after - before)]
            inner_rtnl.execute(list(map(rtnetlink.del_route, removed)), accept=NOT_FOUND)
            inner_rtnl.execute(list(map(rtnetlink.put_route, added)))
        self._pairs[new.name] = new

    def remove(self, port: BridgePort, *, has_exited: bool) -> None:
        """A running container's link is deleted at once; that of an exited container is deleted later."""
        self.discard(port.name)
        if has_exited:
            self._retired.add(port.name)
        else:
            self._rtnl.execute([rtnetlink.del_link(port.name)], accept=NOT_FOUND)

    def close(self) -> None:
        super().close()
        self._host.close()

    def _create(self, port: BridgePort) -> None:
        attachment, bridge = port.attachment, self._bridges[port.attachment.network_id]
        name, address6 = attachment.link, attachment.ipv6_address
        with closing(namespaces.NamespaceHandle(port.namespace)) as ns, ns.run(RtnetlinkSocket) as inner_rtnl:
            self._free_names(port, inner_rtnl)
            pair = rtnetlink.new_veth(
                name,
                port.hardware_address,
                index=0,
                peer=port.name,
                peer_namespace=self._host.descriptor,
                mtu=port.network.mtu,
            )
            inner_rtnl.execute([pair])
            self._rtnl.execute(self._port_state(port).requests(port.name))
            if address6:
                ns.run(lambda: sysctls.set_for_link("ipv6", name, disable_ipv6=0))
            index = inner_rtnl.existing_state(name).ifindex
            requests = setup_requests(layout.container_state(port), index, add_route=rtnetlink.put_route)
            inner_rtnl.execute([rtnetlink.route_loopback_addresses(index), *requests])
            bridge.forget_neighbours(attachment.address, address6)
            await_carrier(inner_rtnl, name)
            await_carrier(self._rtnl, port.name)
            bridge.await_traffic()
            if address6:
                await_ipv6_address(inner_rtnl, address6)
        apply_link_options(port.namespace, name, attachment.options)

    def _mark_complete(self, port: BridgePort) -> None:
        """Set the alias last, so that the next worker can tell that the pair was fully configured."""
        self._rtnl.execute([rtnetlink.set_link(port.name, alias=port.container_id)])

    def _free_names(self, port: BridgePort, inner_rtnl: RtnetlinkSocket) -> None:
        """Delete what is left of an earlier pair: one of its ends may have been renamed or moved."""
        self._rtnl.execute([rtnetlink.del_link(port.name)], accept=NOT_FOUND)
        if (link := inner_rtnl.link(port.attachment.link)) is None:
            return
        if (link.kind, link.hardware_address) != ("veth", port.hardware_address):
            raise AlreadyExists(
                f"container {port.container_id} already has an interface {link.name}",
                remedy="Choose another name with the endpoint option com.docker.network.endpoint.ifname.",
            )
        inner_rtnl.execute([rtnetlink.del_link(link.name)], accept=NOT_FOUND)

    def _restore_ports(self, existing: Iterable[tuple[BridgePort, Link]]) -> None:
        for port, link in existing:
            log_restored(restore_port(self._rtnl, link, self._port_state(port)), container=port.container_id)

    def _port_state(self, port: BridgePort) -> PortState:
        bridge = self._bridges[port.attachment.network_id]
        return PortState(bridge.name, bridge.index, bridge.network.mtu, not bridge.network.options.has_icc, PORT_GROUP)

    def _recreate(self, pair: BridgePort) -> None:
        self.create(pair)

    def _container_end(self, pair: BridgePort) -> ContainerEnd:
        return ContainerEnd(pair.container_id, pair.namespace, pair.attachment.link, layout.container_state(pair))
