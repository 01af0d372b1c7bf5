"""Network endpoints of standalone containers: check at create, join at each start, leave at each exit.

Calls for one container are serialized. Managers are called outside the network lock, so that no container waits for
another's response.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING

from msgspec.structs import replace

from pyswarm.proto.codec.node_settings.record import NodeSettings
from pyswarm.proto.codec.own_ids import is_own_id
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.networks import BRIDGE, NONE, DataPath, NetworkSpec
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.own_containers import OwnContainer, OwnEndpoint, OwnLink, OwnSpec, PortBinding
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.rpc.client import ManagerPool
from pyswarm.worker.local.networks import ports, seating, shown, wishes
from pyswarm.worker.local.networks.catalogue import Catalogue
from pyswarm.worker.local.networks.cluster import ClusterNetworks
from pyswarm.worker.local.networks.seating import Wanted
from pyswarm.worker.local.networks.standing import Standing
from pyswarm.worker.local.networks.starting import (
    OwnJoined,
    PortGiver,
    joined_as,
    no_network,
    shared,
    way_into,
    with_address,
)
from pyswarm.worker.local.networks.subnets import named_address
from pyswarm.worker.local.networks.wishes import OF_CONTAINER
from pyswarm.worker.local.shared_containers import joinable
from pyswarm.worker.network.looking import keep_looking
from pyswarm.worker.network.machine.joining import Joining
from pyswarm.worker.network.own.presence import Presence, seated
from pyswarm.worker.network.wiring import free_link

if TYPE_CHECKING:
    from pyswarm.worker.network.networks import Networks

__all__ = ["OwnJoined", "OwnNetworks", "Tell"]

Tell = Callable[[str, str, dict[str, str]], Awaitable[None]]
"""Called with an event's action, its network's id, and its attributes."""

RELEASE_SECONDS = 2.0


class OwnNetworks:
    """One per worker process. With `is_in_cluster`, containers wait for `enter_cluster` and the agent's start."""

    def __init__(self, paths: NodePaths, settings: NodeSettings, *, tell: Tell, is_in_cluster: bool) -> None:
        self.catalogue = Catalogue(paths.local_networks, settings.subnet)
        self.standing = Standing(paths, settings, is_in_cluster=is_in_cluster)
        self.cluster: ClusterNetworks | None = None
        self._tell = tell
        self._ports = PortGiver()
        self._links: dict[str, tuple[Presence, OwnSpec, tuple[OwnLink, ...]]] = {}
        """Cache of the links of joined containers, with their inputs: every container list needs them all."""

    async def run(self) -> None:
        """Maintain the network and release unused endpoints, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.standing.run(), name="own-network")
            await keep_looking(self._release_left, seconds=RELEASE_SECONDS, at="containers' places in the cluster")

    async def keep_only(self, running: Collection[str]) -> None:
        """Release what the last worker allocated to containers that no longer run."""
        if self.standing.has_remains:
            async with self.standing.turn() as network:
                ended = [id for id in network.own.present if id not in running]
            for id in ended:
                await self.leave(id)

    async def take_up(self, data_path: DataPath, pool: ManagerPool) -> "Networks":
        """Return the network for a cluster's agent, which starts and runs it but does not close it."""
        network = await self.standing.take_up(data_path)
        self.cluster = ClusterNetworks(pool, network)
        return network

    async def give_up(self) -> None:
        """Go on without a cluster, once the agent has ended."""
        self.cluster = None
        await self.standing.give_up()

    async def close(self) -> None:
        await self.standing.close()

    # -- containers

    async def check(self, spec: OwnSpec) -> OwnSpec:
        """Return a new container's spec with normalized endpoints and ports. Raises if they are invalid."""
        endpoints, names = wishes.endpoints_of(spec), []
        for endpoint in endpoints:
            try:
                is_shared = endpoint.network.startswith(OF_CONTAINER)
                names.append(endpoint.network if is_shared else (await self._wanted(endpoint)).network.spec.name)
            except NotFound as error:
                # `docker run` takes any NotFound from a create to mean the image, and pulls it.
                raise InvalidArgument(error.message, remedy=error.remedy) from error
            wishes.check_on_built_in(endpoint, names[-1])
        wishes.check_together(names)
        ports.wished(spec, ())
        named = (replace(e, network=n) for e, n in zip(endpoints, names, strict=True))
        return replace(spec, endpoints=tuple(named), ports=tuple(map(ports.checked, spec.ports)))

    async def join(self, id: str, spec: OwnSpec, *, exposed: Iterable[str] = ()) -> OwnJoined:
        """Give a container that starts its namespace, links, names and ports; after a failure it has none."""
        await self.leave(id)
        if spec.endpoints and wishes.is_alone(spec.endpoints[0].network):
            return await self._join_alone(id, spec)
        with self._joining(id):
            wanted = [await self._attached(id, spec, await self._wanted(each)) for each in spec.endpoints]
            async with self.standing.turn() as network:
                wanted = [with_address(each, network, self.catalogue) for each in wanted]
                present = network.own.present.values()
                linked = tuple(each for w in wanted if w.is_bridge for each in seating.linked_by(w.endpoint, present))
                chosen = await self._ports.give(spec, exposed, wanted, network)
                made = await network.own.put(replace(seating.at_start(id, spec, wanted), ports=chosen))
        for each in wanted:
            await self.tell("connect", each.network, container=id)
        return joined_as(made, network, linked=linked)

    async def leave(self, id: str) -> None:
        """Take all of it away; does nothing for a container that has nothing."""
        if self.standing.is_settled and self._presence(id) is None:
            return
        async with self.standing.turn() as network:
            presence = network.own.present.get(id)
            await network.own.remove(id)
            self._links.pop(id, None)
        for network_id, name in shown.networks_of(presence) if presence is not None else ():
            await self._left(id, network_id, name)

    async def rename(self, id: str, spec: OwnSpec) -> None:
        """Give a running container the DNS name in `spec` instead of its old one."""
        if (presence := self._presence(id)) is None:
            return
        for seat in presence.seats:
            if not seat.is_of_node and self.cluster is not None:
                await self.cluster.attach(
                    id, seat.network_id, name=spec.name, aliases=seat.aliases, address=seat.address
                )
        async with self.standing.turn() as network:
            await network.own.put(replace(network.own.present[id], name=spec.name))

    async def connect(self, id: str, spec: OwnSpec, endpoint: OwnEndpoint) -> OwnSpec:
        """Return the spec with one more endpoint, which a container that runs has at once."""
        wanted = await self._wanted(wishes.checked(endpoint))
        name = wanted.network.spec.name
        presence = self._presence(id)
        seating.check_connectable(spec, self.links_of(id, spec), wanted, presence)
        if presence is not None:
            await self._connect(id, spec, wanted)
        return replace(spec, endpoints=(*spec.endpoints, replace(wanted.endpoint, network=name)))

    async def disconnect(self, id: str, spec: OwnSpec, text: str) -> OwnSpec:
        """Return the spec without a network, which may be gone already. A container that runs loses its link."""
        links = self.links_of(id, spec)
        if (number := await self._index_of(text, links)) is None:
            raise FailedPrecondition(
                f"container {spec.name} is not connected to network {text}",
                remedy=f"`pyswarm network inspect {text}` lists those that are.",
            )
        link = links[number]
        if (presence := self._presence(id)) is not None:
            if presence.alone_on not in ("", NONE):
                raise FailedPrecondition(
                    f"container cannot be disconnected from {presence.alone_on} network", remedy="Stop it first."
                )
            async with self.standing.turn() as network:
                presence = network.own.present[id]
                seats = tuple(seat for seat in presence.seats if seat.network_id != link.network_id)
                is_on_bridge = presence.is_on_bridge and link.network_name != BRIDGE
                await network.own.put(seated(replace(presence, alone_on=""), seats, is_on_bridge=is_on_bridge))
            await self._left(id, link.network_id, link.network_name)
        return replace(spec, endpoints=spec.endpoints[:number] + spec.endpoints[number + 1 :])

    async def way_to(self, id: str) -> tuple[str, socket.socket]:
        """Return the address for a container's health probes, and a TCP socket that reaches it."""
        async with self.standing.turn() as network:
            return await way_into(shared(id, joinable(network)), network)

    # -- queries

    def links_of(self, id: str, spec: OwnSpec) -> tuple[OwnLink, ...]:
        """Return a link for each endpoint; none for one that shares another's namespace."""
        network, presence = self.standing.now, self._presence(id)
        if (known := self._links.get(id)) is not None and known[0] is presence and known[1] is spec:
            return known[2]
        endpoints = (each for each in spec.endpoints if not each.network.startswith(OF_CONTAINER))
        links = tuple(shown.link_of(id, e, self.catalogue.named(e.network), network) for e in endpoints)
        if presence is not None and network is not None and network.is_usable.is_set():
            self._links[id] = presence, spec, links
        return links

    def sources_of(self, id: str, spec: OwnSpec) -> tuple[object, ...]:
        """Return the inputs of `links_of` and `ports_of` besides the spec, as a cheap cache key."""
        network, named = self.standing.now, [self.catalogue.named(each.network) for each in spec.endpoints]
        if network is None or (presence := network.own.present.get(id)) is None:
            return (named,)
        return named, network, presence, network.is_usable.is_set()

    def ports_of(self, id: str) -> tuple[PortBinding, ...]:
        presence = self._presence(id)
        return presence.open_ports if presence is not None else ()

    def tasks(self) -> list[OwnContainer]:
        network = self.standing.now
        return shown.tasks_of(network) if network is not None and network.is_usable.is_set() else []

    def used_ids(self) -> set[str]:
        """Return the ids of the networks that standalone containers run on."""
        present = self.standing.now.own.present.values() if self.standing.now is not None else ()
        return {id for presence in present for id, _ in shown.networks_of(presence)}

    async def tell(self, action: str, network: Network, **more: str) -> None:
        await self._tell(
            action, network.id, {"name": network.spec.name, "type": network.spec.driver or "overlay", **more}
        )

    # -- steps

    def _presence(self, id: str) -> Presence | None:
        return self.standing.now.own.present.get(id) if self.standing.now is not None else None

    def _joining(self, id: str) -> AbstractContextManager[None]:
        return self.cluster.joining(id) if self.cluster is not None else nullcontext()

    async def _wanted(self, endpoint: OwnEndpoint) -> Wanted:
        network = self.catalogue.named(endpoint.network)
        if network is None and self.cluster is not None:
            network = await self.cluster.find(endpoint.network)
        if (network := network or self.catalogue.find(endpoint.network)) is None:
            raise no_network(endpoint.network, is_in_cluster=self.cluster is not None)
        return Wanted(endpoint, network, named_address(network, endpoint) if network.subnets else "")

    async def _index_of(self, text: str, links: Sequence[OwnLink]) -> int | None:
        """Return which link is on the network that `text` names, None if none is. Raises NotFound."""
        if (number := seating.place_in(links, "", text)) is not None:
            return number
        if (found := self.catalogue.find(text)) is None:
            if (number := seating.place_in(links, text, text)) is not None:
                return number
            # A stopped container knows a network of the cluster by name only.
            if self.cluster is None or (found := await self.cluster.find(text)) is None:
                raise no_network(text)
        return seating.place_in(links, found.id, found.spec.name)

    async def _attached(self, id: str, spec: OwnSpec, wanted: Wanted) -> Wanted:
        if is_own_id(wanted.network.id):
            return wanted
        if self.cluster is None:
            raise no_network(wanted.endpoint.network)
        aliases = seating.names_of(spec, wanted.endpoint)
        address = await self.cluster.attach(
            id, wanted.network.id, name=spec.name, aliases=aliases, address=wanted.address
        )
        return wanted._replace(address=address)

    async def _join_alone(self, id: str, spec: OwnSpec) -> OwnJoined:
        text = spec.endpoints[0].network
        async with self.standing.turn() as network:
            if text.startswith(OF_CONTAINER):
                other = shared(text, joinable(network))
                await network.own.put(Presence(id, spec.name, alone_on=OF_CONTAINER + other.id))
                return replace(joined_as(other, network), shares_with=other.id)
            made = await network.own.put(Presence(id, spec.name, alone_on=text, joining=Joining(link="")))
        await self.tell("connect", (await self._wanted(spec.endpoints[0])).network, container=id)
        return joined_as(made, network)

    async def _connect(self, id: str, spec: OwnSpec, wanted: Wanted) -> None:
        with self._joining(id):
            wanted = await self._attached(id, spec, wanted)
            async with self.standing.turn() as network:
                presence = network.own.present[id]
                seats, is_on_bridge = presence.seats, presence.is_on_bridge or wanted.is_bridge
                if not wanted.is_bridge:
                    link = free_link([presence.joining.link, *(seat.link for seat in seats)])
                    seats += (seating.seat_of(spec, with_address(wanted, network, self.catalogue), link),)
                await network.own.put(seated(presence, seats, is_on_bridge=is_on_bridge))
        await self.tell("connect", wanted.network, container=id)

    async def _left(self, id: str, network_id: str, name: str) -> None:
        if not is_own_id(network_id) and self.cluster is not None:
            await self.cluster.release(id, network_id)
        network = self.catalogue.named(network_id) or Network(network_id, spec=NetworkSpec(name))
        await self.tell("disconnect", network, container=id)

    async def _release_left(self) -> None:
        if self.cluster is not None:
            await self.cluster.release_left()
