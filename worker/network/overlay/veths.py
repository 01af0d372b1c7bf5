"""Containers' links to the overlay namespace: one veth pair for each container and network.

No file records them. The outer link's alias identifies its owner and is set last, so a link without one is left over
from an interrupted attempt. Methods block, and are called by one thread.
"""

import errno
import json
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, SwarmError
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.kernel.rtnetlink import ALIAS_BYTES, NOT_FOUND, Link, Route, RtnetlinkSocket
from pyswarm.worker.network.host.plan import hardware_address_of
from pyswarm.worker.network.overlay import veth_ends
from pyswarm.worker.network.overlay.layout import BRIDGE_PORT_PREFIX, VETH_PREFIX, link_mtu, veth_name
from pyswarm.worker.network.overlay.namespace import OverlayNamespace
from pyswarm.worker.network.repair.container_ends import ContainerEnd, ContainerEnds
from pyswarm.worker.network.repair.link_state import await_carrier, await_ipv6_address

log = get_logger(__name__)


class OverlayVeth(NamedTuple):
    """`link` is the name inside the container. `namespace` is "" if its path was too long to store."""

    container_id: str
    network_id: str
    address: str
    link: str
    namespace: str
    custom_hardware_address: str = ""

    @property
    def hardware_address(self) -> str:
        return self.custom_hardware_address or hardware_address_of(self.address)


class OverlayVeths:
    """Initialized with the pairs that a previous worker left."""

    def __init__(self, netns: OverlayNamespace, data_path: DataPath) -> None:
        self._netns = netns
        self._data_path = data_path
        self.uses_wireguard = False
        """Whether new links leave room for it. Existing ones keep their MTU, and learn the path's from the routes."""
        self._by_address: dict[str, OverlayVeth] = {}
        self._by_container: dict[str, dict[str, OverlayVeth]] = {}
        self._container_ends = netns.namespace.run(lambda: ContainerEnds(netns.rtnl))
        self._by_outer_name: dict[str, OverlayVeth] = {}
        for link in self._outer_links().values():
            if (veth := _veth_of(link)) is not None:
                self._register(veth)

    def networks_by_container(self) -> dict[str, frozenset[str]]:
        return {container_id: frozenset(veths) for container_id, veths in self._by_container.items()}

    def is_any_on(self, network_ids: set[str]) -> bool:
        return any(veth.network_id in network_ids for veth in self._by_address.values())

    def attach(self, veth: OverlayVeth, network: NetworkSettings) -> None:
        """Ensure that the link exists and passes packets. A container that had the address before loses its link."""
        namespace = Path(veth.namespace)
        if not namespaces.is_pinned(namespace):
            raise NotFound(f"container {veth.container_id} has no network namespace at {veth.namespace}")
        if network.subnet6 and not self._netns.has_ipv6:
            raise FailedPrecondition(
                f"network {network.name} uses IPv6, which this node's kernel does not support",
                remedy="Boot without `ipv6.disable=1`, or keep the service off this node with a constraint.",
            )
        alias = _alias_of(veth)
        with closing(namespaces.NamespaceHandle(namespace)) as ns, ns.run(RtnetlinkSocket) as inner_rtnl:
            outer, inner = self._netns.rtnl.link(veth_name(veth.address)), inner_rtnl.link(veth.link)
            if inner is not None and (outer is None or outer.alias != alias):
                self._netns.retired.sweep()  # it may be the other end of a retired link
                inner = inner_rtnl.link(veth.link)
            is_own = inner is not None and inner.hardware_address == veth.hardware_address
            if outer is not None and outer.alias == alias and is_own:
                self._register(veth)
                return
            previous = self._by_container.get(veth.container_id, {}).get(veth.network_id)
            if inner is not None and not is_own and (previous is None or previous.link != veth.link):
                raise AlreadyExists(
                    f"container {veth.container_id} already has an interface {veth.link}",
                    remedy="Disconnect it from that interface's network first.",
                )
            if previous is not None:
                self._delete(previous.address)
            if outer is not None or veth.address in self._by_address:
                self._delete(veth.address)
            try:
                self._create_pair(veth, network, ns, inner_rtnl, alias=alias)
            except OSError:
                self._delete(veth.address)
                raise
        self._register(veth)

    def detach(self, container_id: str, network_id: str) -> None:
        """Delete one link at once, as its container keeps running. Deleting all links, after an exit, is deferred."""
        for veth in list(self._by_container.get(container_id, {}).values()):
            if not network_id:
                self._netns.retired.add(veth_name(veth.address))
                self._unregister(veth.address)
            elif network_id == veth.network_id:
                self._delete(veth.address)

    def converge(self, networks: Mapping[str, NetworkSettings]) -> list[Route]:
        """Repair the links and their neighbours, remove leftovers, and return the routes that the links need."""
        rtnl, links = self._netns.rtnl, self._outer_links()
        registered = {veth_name(address) for address in self._by_address}
        rtnl.execute([rtnetlink.del_link(name) for name in links.keys() - registered], accept=NOT_FOUND)
        neighbours, routes = set(rtnl.neighbours()), list[Route]()
        for veth in list(self._by_address.values()):
            network = networks.get(veth.network_id)
            link = self._repair(veth, network, links.get(veth_name(veth.address)))
            if link is not None and network is not None:
                desired = veth_ends.outer_neighbours(veth.address, network, link.ifindex, veth.hardware_address)
                missing = [entry for entry in desired if entry not in neighbours]
                self._netns.set_link_sysctls(link.name, has_ipv6=bool(network.subnet6), rp_filter=1)
                rtnl.execute(list(map(rtnetlink.put_neighbour, missing)), accept=NOT_FOUND)
                self._netns.changes += [f"{link.name} neighbour {entry.address}" for entry in missing]
                routes += veth_ends.outer_routes(veth.address, network, link.ifindex)
        return routes

    def restore_container_ends(self, settings_of: Callable[[str], NetworkSettings | None]) -> None:
        """`settings_of` looks up a network by its id."""

        def desired(outer_name: str) -> ContainerEnd | None:
            veth = self._by_outer_name[outer_name]
            if (network := settings_of(veth.network_id)) is None or not veth.namespace:
                return None
            state = veth_ends.inner_state(veth.address, network, veth.link)
            state = state._replace(minimum_mtu=self._mtu(network), hardware_address=veth.hardware_address)
            return ContainerEnd(veth.container_id, Path(veth.namespace), veth.link, state)

        self._container_ends.restore(desired)

    def close(self) -> None:
        self._container_ends.close()

    def _repair(self, veth: OverlayVeth, network: NetworkSettings | None, link: Link | None) -> Link | None:
        if link is not None and network is None:
            return link
        if link is not None and network is not None and _is_intact(link, veth, network):
            mtu = max(link.mtu, self._mtu(network))
            if not link.is_up or link.mtu != mtu:
                self._netns.rtnl.execute([rtnetlink.set_link(link.name, up=True, mtu=mtu)], accept=NOT_FOUND)
                self._netns.changes.append(f"link {link.name}")
            return link
        self._delete(veth.address)
        if network is None or not veth.namespace or not namespaces.is_pinned(Path(veth.namespace)):
            return None
        try:
            self.attach(veth, network)
            self._netns.changes.append(f"veth {veth_name(veth.address)} of container {veth.container_id}")
        except (SwarmError, OSError) as error:  # one container's changes to its links must not block the others
            log.warning("failed to recreate a container's veth", container=veth.container_id, reason=str(error))
        return self._netns.rtnl.link(veth_name(veth.address))

    def _create_pair(
        self,
        veth: OverlayVeth,
        network: NetworkSettings,
        ns: namespaces.NamespaceHandle,
        inner_rtnl: RtnetlinkSocket,
        *,
        alias: str,
    ) -> None:
        rtnl, name = self._netns.rtnl, veth_name(veth.address)
        pair = rtnetlink.new_veth(
            veth.link,
            veth.hardware_address,
            index=0,
            peer=name,
            peer_namespace=self._netns.namespace.descriptor,
            peer_address=hardware_address_of(network.gateway),
            mtu=self._mtu(network),
        )
        inner_rtnl.execute([pair])
        rtnl.execute([rtnetlink.set_link(name, up=True)])
        if network.subnet6:
            ns.run(lambda: Path(f"/proc/sys/net/ipv6/conf/{veth.link}/disable_ipv6").write_text("0"))
        inner, outer = inner_rtnl.existing_state(veth.link), rtnl.existing_state(name)
        inner_rtnl.execute(veth_ends.inner_requests(veth.address, network, veth.link, inner.ifindex))
        neighbours = veth_ends.outer_neighbours(veth.address, network, outer.ifindex, veth.hardware_address)
        routes = veth_ends.outer_routes(veth.address, network, outer.ifindex)
        requests = [*map(rtnetlink.put_neighbour, neighbours), *map(rtnetlink.put_route, routes)]
        rtnl.execute([*requests, rtnetlink.set_link(name, alias=alias)])
        # The outer end was set up last and sends at once; before Linux 6.8 it may take a second to report carrier.
        if not inner.has_carrier:
            await_carrier(inner_rtnl, veth.link)
        if network.subnet6:
            await_ipv6_address(inner_rtnl, routes[-1].destination)

    def _mtu(self, network: NetworkSettings) -> int:
        return link_mtu(network, self._data_path.address, self._data_path.mtu, uses_wireguard=self.uses_wireguard)

    def _outer_links(self) -> dict[str, Link]:
        links = (link for link in self._netns.rtnl.links() if link.name.startswith(VETH_PREFIX))
        return {link.name: link for link in links if not link.name.startswith(BRIDGE_PORT_PREFIX)}

    def _register(self, veth: OverlayVeth) -> None:
        self._by_address[veth.address] = veth
        name = veth_name(veth.address)
        self._by_outer_name[name] = veth
        self._container_ends.add(name)
        self._by_container.setdefault(veth.container_id, {})[veth.network_id] = veth

    def _delete(self, address: str) -> None:
        self._netns.rtnl.execute([rtnetlink.del_link(veth_name(address))], accept=(errno.ENODEV,))
        self._unregister(address)

    def _unregister(self, address: str) -> None:
        if (veth := self._by_address.pop(address, None)) is not None:
            name = veth_name(address)
            del self._by_outer_name[name]
            self._container_ends.discard(name)
            veths = self._by_container[veth.container_id]
            del veths[veth.network_id]
            if not veths:
                del self._by_container[veth.container_id]


def _alias_of(veth: OverlayVeth) -> str:
    for candidate in (veth, veth._replace(namespace="")):
        alias = json.dumps(candidate if candidate.custom_hardware_address else candidate[:-1], separators=(",", ":"))
        if len(alias) <= ALIAS_BYTES:
            return alias
    raise InvalidArgument(f"the ids of container {veth.container_id} and network {veth.network_id} are too long")


def _veth_of(link: Link) -> OverlayVeth | None:
    try:
        return OverlayVeth(*json.loads(link.alias))
    except (ValueError, TypeError):
        return None


def _is_intact(link: Link, veth: OverlayVeth, network: NetworkSettings) -> bool:
    expected = (_alias_of(veth), hardware_address_of(network.gateway), 0)
    return (link.alias, link.hardware_address, link.master) == expected
