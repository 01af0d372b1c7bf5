"""Containers' links to the overlay namespace: one veth pair for each container and network.

No file records them. The outer link's alias identifies its owner and is set last, so a link without one is left over
from an interrupted attempt. Methods block, and are called by one thread.
"""

import errno
import json
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, SwarmError
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.network import namespaces, rtnetlink
from pyswarm.worker.network.container_ends import ContainerEnd, ContainerEnds
from pyswarm.worker.network.machine.plan import hardware_address_of
from pyswarm.worker.network.overlay import plug_ends
from pyswarm.worker.network.overlay.layout import PLUG_PREFIX, link_mtu, plug_name
from pyswarm.worker.network.overlay.space import Space
from pyswarm.worker.network.rtnetlink import ALIAS_BYTES, GONE, LOCAL_TABLE, Door, Link, Route

log = get_logger(__name__)

_PASSAGE_SECONDS = 2.0
_LOOK_AGAIN_SECONDS = 0.0002


class Plug(NamedTuple):
    """`link` is the name inside of the container. `namespace` is "" where its path was too long to be remembered."""

    container_id: str
    network_id: str
    address: str
    link: str
    namespace: str
    named_hardware_address: str = ""

    @property
    def hardware_address(self) -> str:
        return self.named_hardware_address or hardware_address_of(self.address)


class Plugs:
    """Begins with those that a predecessor has left."""

    def __init__(self, space: Space, data_path: DataPath) -> None:
        self._space = space
        self._data_path = data_path
        self._by_address: dict[str, Plug] = {}
        self._by_container: dict[str, dict[str, Plug]] = {}
        self._container_ends = space.namespace.run(lambda: ContainerEnds(space.door))
        self._by_outer_name: dict[str, Plug] = {}
        for link in self._outer_links().values():
            if (plug := _plug_of(link)) is not None:
                self._remember(plug)

    def networks_by_container(self) -> dict[str, frozenset[str]]:
        return {container_id: frozenset(plugs) for container_id, plugs in self._by_container.items()}

    def is_any_on(self, network_ids: set[str]) -> bool:
        return any(plug.network_id in network_ids for plug in self._by_address.values())

    def plug(self, plug: Plug, network: NetworkSettings) -> None:
        """Ensure that the link exists and passes packets. A container that had the address before loses its link."""
        namespace = Path(plug.namespace)
        if not namespaces.is_pinned(namespace):
            raise NotFound(f"container {plug.container_id} has no network namespace at {plug.namespace}")
        if network.subnet6 and not self._space.has_ipv6:
            raise FailedPrecondition(
                f"network {network.name} has IPv6, which this node's kernel has not",
                remedy="Start the machine without `ipv6.disable=1`, or keep the service off this node by a constraint.",
            )
        alias = _alias_of(plug)
        with closing(namespaces.Held(namespace)) as held, held.run(Door) as inside:
            outer, inner = self._space.door.link(plug_name(plug.address)), inside.link(plug.link)
            if inner is not None and (outer is None or outer.alias != alias):
                self._space.retired.sweep()  # it may be the other end of one of those
                inner = inside.link(plug.link)
            is_own = inner is not None and inner.hardware_address == plug.hardware_address
            if outer is not None and outer.alias == alias and is_own:
                self._remember(plug)
                return
            former = self._by_container.get(plug.container_id, {}).get(plug.network_id)
            if inner is not None and not is_own and (former is None or former.link != plug.link):
                raise AlreadyExists(
                    f"container {plug.container_id} has a link {plug.link} already",
                    remedy="Disconnect it from the network of that link first.",
                )
            if former is not None:
                self._cut(former.address)
            if outer is not None or plug.address in self._by_address:
                self._cut(plug.address)
            try:
                self._join(plug, network, held, inside, alias=alias)
            except OSError:
                self._cut(plug.address)
                raise
        self._remember(plug)

    def unplug(self, container_id: str, network_id: str) -> None:
        """A container that loses one link runs on, and is not to see it any more. One that loses all has ended."""
        for plug in list(self._by_container.get(container_id, {}).values()):
            if not network_id:
                self._space.retired.add(plug_name(plug.address))
                self._forget(plug.address)
            elif network_id == plug.network_id:
                self._cut(plug.address)

    def converge(self, networks: Mapping[str, NetworkSettings]) -> list[Route]:
        """Repair the links and their neighbours, remove leftovers, and return the routes that the links need."""
        door, links = self._space.door, self._outer_links()
        known = {plug_name(address) for address in self._by_address}
        door.ask([rtnetlink.del_link(name) for name in links.keys() - known], accept=GONE)
        neighbours, routes = set(door.neighbours()), list[Route]()
        for plug in list(self._by_address.values()):
            network = networks.get(plug.network_id)
            link = self._mended(plug, network, links.get(plug_name(plug.address)))
            if link is not None and network is not None:
                wanted = plug_ends.outer_neighbours(plug.address, network, link.ifindex, plug.hardware_address)
                missing = [each for each in wanted if each not in neighbours]
                self._space.set_link_sysctls(link.name, has_ipv6=bool(network.subnet6), rp_filter=1)
                door.ask(list(map(rtnetlink.put_neighbour, missing)), accept=GONE)
                self._space.changes += [f"{link.name} neighbour {each.address}" for each in missing]
                routes += plug_ends.outer_routes(plug.address, network, link.ifindex)
        return routes

    def restore_container_ends(self, settings_of: Callable[[str], NetworkSettings | None]) -> None:
        """`settings_of` looks up a network by its id."""

        def desired(outer_name: str) -> ContainerEnd | None:
            plug = self._by_outer_name[outer_name]
            if (network := settings_of(plug.network_id)) is None or not plug.namespace:
                return None
            state = plug_ends.inner_state(plug.address, network, plug.link)
            state = state._replace(minimum_mtu=self._mtu(network), hardware_address=plug.hardware_address)
            return ContainerEnd(plug.container_id, Path(plug.namespace), plug.link, state)

        self._container_ends.restore(desired)

    def close(self) -> None:
        self._container_ends.close()

    def _mended(self, plug: Plug, network: NetworkSettings | None, link: Link | None) -> Link | None:
        if link is not None and network is None:
            return link
        if link is not None and network is not None and _is_whole(link, plug, network):
            mtu = max(link.mtu, self._mtu(network))
            if not link.is_up or link.mtu != mtu:
                self._space.door.ask([rtnetlink.set_link(link.name, up=True, mtu=mtu)], accept=GONE)
                self._space.changes.append(f"link {link.name}")
            return link
        self._cut(plug.address)
        if network is None or not plug.namespace or not namespaces.is_pinned(Path(plug.namespace)):
            return None
        try:
            self.plug(plug, network)
            self._space.changes.append(f"veth {plug_name(plug.address)} of container {plug.container_id}")
        except (SwarmError, OSError) as error:  # what one container does to its links keeps no other waiting
            log.warning("a container's link cannot be made again", container=plug.container_id, reason=str(error))
        return self._space.door.link(plug_name(plug.address))

    def _join(self, plug: Plug, network: NetworkSettings, held: namespaces.Held, inside: Door, *, alias: str) -> None:
        door, name = self._space.door, plug_name(plug.address)
        pair = rtnetlink.new_veth(
            plug.link,
            plug.hardware_address,
            index=0,
            peer=name,
            peer_namespace=self._space.namespace.descriptor,
            peer_address=hardware_address_of(network.gateway),
            mtu=self._mtu(network),
        )
        inside.ask([pair])
        door.ask([rtnetlink.set_link(name, up=True)])
        if network.subnet6:
            held.run(lambda: Path(f"/proc/sys/net/ipv6/conf/{plug.link}/disable_ipv6").write_text("0"))
        inner, outer = inside.existing_state(plug.link), door.existing_state(name)
        inside.ask(plug_ends.inner_requests(plug.address, network, plug.link, inner.ifindex))
        neighbours = plug_ends.outer_neighbours(plug.address, network, outer.ifindex, plug.hardware_address)
        routes = plug_ends.outer_routes(plug.address, network, outer.ifindex)
        ways = [*map(rtnetlink.put_neighbour, neighbours), *map(rtnetlink.put_route, routes)]
        door.ask([*ways, rtnetlink.set_link(name, alias=alias)])
        # The outer end was set up last and sends at once; before Linux 6.8 it may take a second to report carrier.
        if not inner.carries:
            _await(lambda: inside.carries(plug.link), plug)
        if network.subnet6:
            # The kernel activates an IPv6 address asynchronously.
            twin = routes[-1].destination
            _await(lambda: any(route.destination == twin for route in inside.routes(LOCAL_TABLE)), plug)

    def _mtu(self, network: NetworkSettings) -> int:
        return link_mtu(network, self._data_path.address, self._data_path.mtu)

    def _outer_links(self) -> dict[str, Link]:
        return {link.name: link for link in self._space.door.links() if link.name.startswith(PLUG_PREFIX)}

    def _remember(self, plug: Plug) -> None:
        self._by_address[plug.address] = plug
        name = plug_name(plug.address)
        self._by_outer_name[name] = plug
        self._container_ends.add(name)
        self._by_container.setdefault(plug.container_id, {})[plug.network_id] = plug

    def _cut(self, address: str) -> None:
        self._space.door.ask([rtnetlink.del_link(plug_name(address))], accept=(errno.ENODEV,))
        self._forget(address)

    def _forget(self, address: str) -> None:
        if (plug := self._by_address.pop(address, None)) is not None:
            name = plug_name(address)
            del self._by_outer_name[name]
            self._container_ends.discard(name)
            others = self._by_container[plug.container_id]
            del others[plug.network_id]
            if not others:
                del self._by_container[plug.container_id]


def _alias_of(plug: Plug) -> str:
    for told in (plug, plug._replace(namespace="")):
        if (
            len(alias := json.dumps(told if told.named_hardware_address else told[:-1], separators=(",", ":")))
            <= ALIAS_BYTES
        ):
            return alias
    raise InvalidArgument(f"the ids of container {plug.container_id} and network {plug.network_id} are too long")


def _plug_of(link: Link) -> Plug | None:
    try:
        return Plug(*json.loads(link.alias))
    except (ValueError, TypeError):
        return None


def _is_whole(link: Link, plug: Plug, network: NetworkSettings) -> bool:
    return (link.alias, link.hardware_address, link.master) == (
        _alias_of(plug),
        hardware_address_of(network.gateway),
        0,
    )


def _await(passes: Callable[[], bool], plug: Plug) -> None:
    """Return once packets pass: one that is lost is sent again only a second later. Taking longer is no failure."""
    deadline = time.monotonic() + _PASSAGE_SECONDS
    while not passes():
        if time.monotonic() >= deadline:
            log.warning("a link does not pass packets yet", container=plug.container_id, seconds=_PASSAGE_SECONDS)
            return
        time.sleep(_LOOK_AGAIN_SECONDS)
