"""The node's bridge: its subnets, and containers' veth pairs to it. Methods block: call them from one thread."""

from collections.abc import Collection, Iterable, Sequence
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import NamedTuple

from pyswarm.common.log import get_logger
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.kernel.routes import Route, routes
from pyswarm.worker.kernel.rtnetlink import NOT_FOUND, Link, RtnetlinkSocket
from pyswarm.worker.network.host import nat64
from pyswarm.worker.network.host.ipam import SUBNETS, choose_subnet, gateway_of
from pyswarm.worker.network.host.joining import AttachOptions
from pyswarm.worker.network.host.links import Links, container_link_state, create_empty_namespace, port_state
from pyswarm.worker.network.host.plan import BRIDGE, host_link
from pyswarm.worker.network.repair.bridge_state import restore_port
from pyswarm.worker.network.repair.container_ends import ContainerEnd
from pyswarm.worker.network.repair.periodic_repair import log_restored
from pyswarm.worker.network.repair.veth_repair import VethRepair

log = get_logger(__name__)


class Bridge:
    """Creates or adopts the bridge in the calling thread's namespace. `subnet` defaults to one that no route uses."""

    def __init__(self, directory: Path, subnet: IPv4Network | None) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._links = Links()
        self.rtnl = self._links.rtnl
        self.veths = Veths(self._links)
        self._has_ipv6 = False
        self.subnet = subnet or _choose_subnet(routes())
        self._links.ensure_bridge(gateway_of(self.subnet), self.subnet.prefixlen)
        self.subnets = frozenset(route.network for route in routes() if route.link == BRIDGE) | {self.subnet}
        """The current subnet, and those of earlier settings for as long as tasks have addresses in them."""
        self._index = 0
        """The bridge's ifindex when all veth pairs were last added to it. It may be recreated while no worker runs."""
        self._hardware_address = self._links.rtnl.existing_link(BRIDGE).hardware_address
        """Must stay the same, because containers have it in their ARP caches."""

    def repair(self) -> None:
        """Restore the bridge with its sysctls, addresses and routes. A new bridge also gets its ports back."""
        gateways = self._gateways()
        if self._links.bridge() is None:
            # A bridge that was renamed would keep the addresses and routes.
            for link in self._links.rtnl.links():
                if link.ifindex == self._index:
                    self._links.delete(link.name)
            self._links.ensure_bridge(*gateways[0])
            log_restored([f"bridge {BRIDGE}"])
        log_restored(
            self._links.restore_bridge(gateways, hardware_address=self._hardware_address, has_ipv6=self._has_ipv6)
        )
        if (index := self._links.rtnl.existing_state(BRIDGE).ifindex) != self._index:
            self._links.add_bridge_ports(host_link(path.name) for path in self._directory.iterdir())
            self._index = index

    def restore_uplink_forwarding(self, data_address: str) -> None:
        log_restored(self._links.restore_uplink_forwarding(data_address))

    def subnet_of(self, address: str) -> IPv4Network | None:
        """Return the subnet that contains an address, preferring the current one."""
        matches = (subnet for subnet in (self.subnet, *self.subnets) if IPv4Address(address) in subnet)
        return next(matches, None)

    def ensure_ipv6(self) -> None:
        """Raises FailedPrecondition if the kernel has no IPv6."""
        if not self._has_ipv6:
            self._links.restore_bridge(self._gateways(), has_ipv6=True)
            self._has_ipv6 = True

    def attach(self, task_id: str, address: str, options: AttachOptions) -> None:
        """Create a task's namespace and its veth pair to the bridge; idempotent."""
        namespace = self._directory / task_id
        if not options.link:
            create_empty_namespace(namespace)
            return
        subnet = self.subnet_of(address)
        assert subnet is not None, "the address must be in one of the bridge's subnets"
        self._links.create_veth(host_link(task_id), namespace, address, subnet.prefixlen, gateway_of(subnet), options)
        self.veths.adopt(Veth(task_id, namespace, address, subnet.prefixlen, gateway_of(subnet), options))

    def adopt(self, task_id: str, address: str, options: AttachOptions) -> None:
        """Maintain the veth pair that a previous worker created, unless the machine has been rebooted since."""
        namespace = self._directory / task_id
        subnet = self.subnet_of(address) if address else None
        if subnet is not None and namespaces.is_pinned(namespace):
            self.veths.adopt(Veth(task_id, namespace, address, subnet.prefixlen, gateway_of(subnet), options))

    def delete_veth(self, task_id: str) -> None:
        """Delete a task's veth pair; its namespace stays."""
        self.veths.discard(host_link(task_id))
        self._links.delete(host_link(task_id))

    def detach(self, task_id: str) -> None:
        """Unpin a task's namespace without waiting. Its address and the name of its veth are free at once."""
        self.veths.discard(host_link(task_id))
        self._links.retired.add(host_link(task_id))
        namespaces.remove(self._directory / task_id)

    def sweep(self) -> None:
        """Remove the veth pairs that were not destroyed with their namespaces."""
        self._links.retired.sweep()

    def release_unused_subnets(self, addresses: Collection[str]) -> bool:
        """Release previous subnets that contain none of these addresses, and return whether there were any."""
        unused = self.subnets - {self.subnet, *(self.subnet_of(address) for address in addresses if address)}
        for subnet in unused:
            self._links.remove_bridge_address(gateway_of(subnet), subnet.prefixlen)
            log.info("removed a previous subnet from the bridge: no container uses it", subnet=subnet)
        self.subnets -= unused
        return bool(unused)

    def remove(self) -> None:
        self.sweep()
        self._links.delete(BRIDGE)

    def close(self) -> None:
        self.veths.close()
        self._links.close()

    def _gateways(self) -> list[tuple[str, int]]:
        return [(gateway_of(net), net.prefixlen) for net in (self.subnet, *self.subnets - {self.subnet})]


def _choose_subnet(host_routes: Sequence[Route]) -> IPv4Network:
    current = next((route.network for route in host_routes if route.link == BRIDGE), None)
    subnet = choose_subnet(current, [route.network for route in host_routes])
    if subnet != SUBNETS[0]:
        log.info("containers use another subnet: the host has a route into the default one", subnet=subnet)
    return subnet


class Veth(NamedTuple):
    """A container's veth pair, as it was created."""

    container_id: str
    namespace: Path
    address: str
    prefix_length: int
    gateway: str
    options: AttachOptions

    @property
    def name(self) -> str:
        return host_link(self.container_id)


class Veths(VethRepair[Veth]):
    """Restores the veth pairs between the bridge and containers, and the bind mounts of the containers' namespaces."""

    def __init__(self, links: Links) -> None:
        super().__init__(links.rtnl)
        self._links = links
        self._nat64: nat64.Nat64Filters | None = None
        self._translated: set[str] = set()
        """The names of the pairs with NAT64."""

    def enable_nat64(self, name: str) -> None:
        """Let IPv6 reach a container that has only IPv4, until it is discarded. A failure leaves IPv4 working."""
        if name in self._translated or (veth := self._pairs.get(name)) is None:
            return
        try:
            self._nat64 = self._nat64 or nat64.Nat64Filters()
            with namespaces.visit(veth.namespace, RtnetlinkSocket) as rtnl:
                rtnl.execute([rtnetlink.put_route(nat64.client_route(veth.gateway))])
            self._nat64.attach(self._rtnl, [(self._rtnl.existing_state(name).ifindex, veth.address)], replaces=True)
        except OSError as error:
            log.warning("failed to publish a task's ports on IPv6", task=veth.container_id, reason=str(error))
        else:
            self._translated.add(name)

    def discard(self, name: str) -> None:
        if name in self._translated:
            self._translated.remove(name)
            if self._rtnl.state(BRIDGE) is not None:
                entry = nat64.neighbour(self._pairs[name].address)
                self._rtnl.execute([rtnetlink.del_neighbour(entry)], accept=NOT_FOUND)
        super().discard(name)

    def close(self) -> None:
        super().close()
        if self._nat64 is not None:
            self._nat64.close()
            self._nat64 = None

    def _restore_ports(self, existing: Iterable[tuple[Veth, Link]]) -> None:
        state = port_state(self._rtnl.existing_state(BRIDGE).ifindex)
        translated = []
        for veth, link in existing:
            log_restored(restore_port(self._rtnl, link, state), container=veth.container_id)
            if veth.name in self._translated:
                translated.append((link.ifindex, veth.address))
        if self._nat64 is not None:
            self._nat64.attach(self._rtnl, translated, replaces=False)

    def _recreate(self, pair: Veth) -> None:
        self._links.delete_inner_end(pair.namespace)
        self._links.create_veth(pair.name, pair.namespace, pair.address, pair.prefix_length, pair.gateway, pair.options)
        if pair.name in self._translated:
            self._translated.remove(pair.name)
            self.enable_nat64(pair.name)

    def _container_end(self, pair: Veth) -> ContainerEnd:
        state = container_link_state(pair.address, pair.prefix_length, pair.gateway, pair.options)
        if pair.name in self._translated:
            state = state._replace(routes=(*state.routes, nat64.client_route(pair.gateway)))
        return ContainerEnd(pair.container_id, pair.namespace, pair.options.link, state)
