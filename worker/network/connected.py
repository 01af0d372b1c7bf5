"""Links for tasks of this node that were connected to a network manually (`pyswarm network connect`).

The managers send each as an endpoint without a service, and it stays attached for as long as they do. Standalone
containers are attached by `standalone/`.
"""

import asyncio
import socket
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from pyswarm.proto.codec.name_servers import OWN_RESOLVER, RESOLVER_FILES, name_servers
from pyswarm.proto.codec.own_ids import is_own_id
from pyswarm.proto.model.network_views import Endpoint
from pyswarm.worker.names.names import Names
from pyswarm.worker.network import namespaces
from pyswarm.worker.network.node_network import NodeNetwork
from pyswarm.worker.network.overlay.overlay import Overlay
from pyswarm.worker.network.views import Changes, Views
from pyswarm.worker.network.wiring import Wish, free_link, link_name


class Connected:
    """A `Follower` that runs after the components it calls. `requests` is a live view of the node's containers."""

    def __init__(self, machine: NodeNetwork, overlay: Overlay, names: Names, wishes: Mapping[str, Wish]) -> None:
        self._machine = machine
        self._overlay = overlay
        self._names = names
        self._wishes = wishes
        self._wanted: dict[str, dict[str, str]] = {}
        """By container: its address on each network that it was connected to."""
        self.of_own: set[tuple[str, str]] = set()
        """Container and network of the endpoints that the managers hold for this node's standalone containers."""

    def of(self, id: str) -> dict[str, str]:
        """Return a container's address on each network that it was connected to."""
        return dict(self._wanted.get(id, {}))

    async def converge(self, views: Views) -> None:
        self._wanted, self.of_own = {}, set()
        for network_id, view in views.networks.items():
            self.of_own |= _of_own(view.endpoints.values(), network_id, views)
            for endpoint in _by_hand(view.endpoints.values(), views):
                self._wanted.setdefault(endpoint.container_id, {})[network_id] = endpoint.address
        all_plugged = await self._overlay.plugged()
        for id, plugged in sorted(all_plugged.items()):
            if is_own_id(id):
                continue
            own = self._wishes[id].places if id in self._wishes else ()
            for network_id in {*plugged} - {place.network_id for place in own} - {*self._wanted.get(id, ())}:
                await self._disconnect(id, network_id)
        for wish in list(self._wishes.values()):
            await self._restore(wish, all_plugged.get(wish.id, ()), views)
        for id in sorted(self._wanted):
            await self._connect(id)

    async def follow(self, views: Views, changes: Changes) -> None:
        for change in changes.networks:
            self.of_own -= _of_own((turn.old for turn in change.endpoints), change.id, views)
            self.of_own |= _of_own((turn.new for turn in change.endpoints), change.id, views)
            for endpoint in _by_hand((turn.old for turn in change.endpoints), views):
                await self._disconnect(endpoint.container_id, change.id)
            for endpoint in _by_hand((turn.new for turn in change.endpoints), views):
                self._wanted.setdefault(endpoint.container_id, {})[change.id] = endpoint.address
                await self._connect(endpoint.container_id)

    async def _restore(self, wish: Wish, plugged: Collection[str], views: Views) -> None:
        """Recreate a container's links that were deleted while no worker ran, of which the overlay knows nothing."""
        namespace = self._machine.namespace_of(wish.id)
        for number, place in enumerate(wish.places):
            is_missing = place.network_id not in plugged and place.network_id in views.networks
            if is_missing and wish.id in self._wishes and namespaces.is_pinned(namespace):
                link = link_name(number)
                await self._overlay.plug(
                    wish.id, namespace, network_id=place.network_id, address=place.address, link=link
                )

    async def _connect(self, id: str) -> None:
        """Create a container's missing links, and give it DNS if it started without a network."""
        wish, namespace = self._wishes.get(id), self._machine.namespace_of(id)
        if wish is None or not namespaces.is_pinned(namespace):
            return  # it has exited, which is about to be reported to the managers
        plugged = (await self._overlay.plugged()).get(id, ())
        for network_id, address in self._wanted[id].items():
            if network_id not in plugged:
                links = await asyncio.to_thread(namespaces.within, namespace, socket.if_nameindex)
                link = free_link([name for _, name in links])
                await self._overlay.plug(id, namespace, network_id=network_id, address=address, link=link)
        if not wish.places:
            await self._names.admit(
                id,
                namespace,
                address=await asyncio.to_thread(namespaces.within, namespace, asking_address),
                dns_servers=wish.dns_servers,
                dns_search=wish.dns_search,
                redirects=wish.dns_servers or (self._machine.gateway, *machines_servers()),
            )

    async def _disconnect(self, id: str, network_id: str) -> None:
        await self._overlay.unplug(id, network_id=network_id)
        self._wanted.get(id, {}).pop(network_id, None)
        if self._wanted.get(id):
            await self._connect(id)  # its DNS queries may leave by another link now
            return
        self._wanted.pop(id, None)
        if id not in self._wishes or not self._wishes[id].places:
            await self._names.dismiss(id)


def _by_hand(endpoints: Iterable[Endpoint | None], views: Views) -> list[Endpoint]:
    here = (each for each in endpoints if each and each.node_number == views.place.number)
    return [each for each in here if not each.service_id and not is_own_id(each.container_id)]


def _of_own(endpoints: Iterable[Endpoint | None], network_id: str, views: Views) -> set[tuple[str, str]]:
    here = () if is_own_id(network_id) else (e for e in endpoints if e and e.node_number == views.place.number)
    return {(each.container_id, network_id) for each in here if is_own_id(each.container_id)}


def asking_address() -> str:
    """Return the source address of DNS queries in the calling thread's namespace."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asking:
        asking.connect((OWN_RESOLVER, 53))  # chooses a route, and sends nothing
        return str(asking.getsockname()[0])


def machines_servers() -> list[str]:
    """Return the DNS servers that a container without a network may have been given."""
    servers: list[str] = []
    for file in RESOLVER_FILES:
        with suppress(FileNotFoundError):
            servers += name_servers(Path(file).read_text(errors="replace"))
    return [server for server in servers if ":" not in server]
