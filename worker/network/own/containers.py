"""Create, update and remove the network sandbox of a standalone container. The caller serializes its calls."""

import asyncio
from collections.abc import Collection, Mapping
from pathlib import Path

from msgspec.structs import replace

from pyswarm.proto.codec.own_ids import is_own_id
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.networks import NONE
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.names.names import Names
from pyswarm.worker.network import namespaces, rtnetlink
from pyswarm.worker.network.connected import asking_address, machines_servers
from pyswarm.worker.network.following import Following
from pyswarm.worker.network.node_network import NodeNetwork
from pyswarm.worker.network.overlay.overlay import Overlay
from pyswarm.worker.network.own.entrance_rules import Entrances, entrances_of
from pyswarm.worker.network.own.presence import Presence, Seat, arrivals, departures, seated
from pyswarm.worker.network.own.presence_files import PresenceFiles
from pyswarm.worker.network.own_name import lead_ports_to
from pyswarm.worker.network.rtnetlink import GONE, Door, Route

log = get_logger(__name__)


class OwnContainers:
    """`present` are those that have joined, by id; it begins with what the last worker left."""

    def __init__(
        self, paths: NodePaths, machine: NodeNetwork, overlay: Overlay, names: Names, following: Following
    ) -> None:
        self._files = PresenceFiles(paths)
        self._machine = machine
        self._overlay = overlay
        self._names = names
        self._following = following
        self.present: dict[str, Presence] = {}
        for id, presence in self._files.read().items():
            if _has_namespace(presence) and not namespaces.is_pinned(machine.namespace_of(id)):
                self._files.remove(id)  # the machine was started since
            else:
                self.present[id] = presence

    def wired(self) -> Mapping[str, Presence]:
        """Return those that have a namespace of their own."""
        return {id: presence for id, presence in self.present.items() if _has_namespace(presence)}

    async def mend(self) -> None:
        """Remove links that a predecessor created but did not record, and recreate those that were deleted since."""
        plugged = await self._overlay.plugged()
        for id in filter(is_own_id, sorted({*plugged, *self.present})):
            seats = self.present[id].seats if id in self.present else ()
            for network_id in set(plugged.get(id, ())) - {seat.network_id for seat in seats}:
                await self._overlay.unplug(id, network_id=network_id)
            for seat in seats:
                if seat.network_id not in plugged.get(id, ()):
                    try:
                        await self._plug(id, seat)
                    except (SwarmError, OSError) as error:  # one container's lack keeps no worker from starting
                        log.warning("a container's link cannot be made again", container=id, reason=str(error))

    async def put(self, wanted: Presence) -> Presence:
        """Apply a container's desired sandbox, and return it with its address. A failure rolls it back."""
        had = self.present.get(wanted.id)
        try:
            made = await self._turn(had, wanted) if _has_namespace(wanted) else wanted
            self._files.write(made)
        except BaseException:
            if had is None:
                await self._clear(wanted)
            elif _has_namespace(had):
                await self._roll_back(wanted, had)
            raise
        self.present[made.id] = made
        return made

    async def remove(self, id: str) -> None:
        """Take all of it away; does nothing for a container that has nothing."""
        if (presence := self.present.get(id)) is not None:
            await self._clear(presence)
            self._files.remove(id)
            del self.present[id]

    async def leave_cluster(self) -> None:
        """Take all containers off the cluster's networks."""
        for presence in list(self.present.values()):
            if (seats := tuple(seat for seat in presence.seats if seat.is_of_node)) != presence.seats:
                await self.put(seated(presence, seats, is_on_bridge=presence.is_on_bridge))

    async def _roll_back(self, wanted: Presence, had: Presence) -> None:
        restored = self.present[had.id] = await self._turn(wanted, had)
        if restored != had:  # a link that had to be made again may have another address
            self._files.write(restored)

    async def _turn(self, had: Presence | None, wanted: Presence) -> Presence:
        id, before = wanted.id, had.seats if had is not None else ()
        is_relinked = had is not None and had.joining.link != wanted.joining.link
        if is_relinked:
            await self._machine.let_in(id, Entrances())  # before its address is free for another container
        attached = await self._machine.attach(id, wanted.joining)
        made = replace(wanted, address=attached.address, gateway=attached.gateway)
        gone, come = [s for s in before if s not in made.seats], [s for s in made.seats if s not in before]
        for seat in gone:
            await self._overlay.unplug(id, network_id=seat.network_id)
        if before or made.seats:
            await self._following.apply(departures(gone, self._following.views))
            await self._following.apply(arrivals([made], self._following.views))
        for seat in come:
            await self._plug(id, seat)
        if gone or come or is_relinked:
            asks_from = await asyncio.to_thread(_lead, made, attached.namespace, gone)
            await self._admit(made, attached.namespace, asks_from)
        if before or made.seats or made.ports:
            await self._machine.let_in(id, entrances_of(made))
        return made

    async def _plug(self, id: str, seat: Seat) -> None:
        await self._overlay.plug(
            id,
            self._machine.namespace_of(id),
            network_id=seat.network_id,
            address=seat.address,
            link=seat.link,
            hardware_address=seat.hardware_address,
        )

    async def _admit(self, presence: Presence, namespace: Path, asks_from: str) -> None:
        if not presence.seats:
            await self._names.dismiss(presence.id)
            return
        given = presence.dns_servers or (presence.gateway, *machines_servers())
        await self._names.admit(
            presence.id,
            namespace,
            address=asks_from,
            dns_servers=presence.dns_servers,
            dns_search=presence.dns_search,
            redirects=None if presence.has_names else given,
            links=[link for seat in presence.seats for link in seat.links],
        )

    async def _clear(self, presence: Presence) -> None:
        if presence.seats or presence.ports:
            await self._machine.let_in(presence.id, Entrances())
        if presence.seats:
            await self._names.dismiss(presence.id)
            await self._overlay.unplug(presence.id)
            await self._following.apply(departures(presence.seats, self._following.views))
        if _has_namespace(presence):
            await self._machine.detach(presence.id)


def _has_namespace(presence: Presence) -> bool:
    return presence.alone_on in ("", NONE)


def _lead(presence: Presence, namespace: Path, gone: Collection[Seat]) -> str:
    """Route the gateways of local networks to the host, and redirect the container's ports to its first address.

    Return the source address of its DNS queries, "" if it is on no network with DNS.
    """
    if not presence.joining.link:
        return ""  # the routes went with the link

    def route() -> str:
        with Door() as door:
            index = door.existing_state(presence.joining.link).ifindex
            old, new = (
                [Route(seat.network.gateway, 32, index, presence.gateway) for seat in seats if seat.is_of_node]
                for seats in (gone, presence.seats)
            )
            door.ask(list(map(rtnetlink.del_route, old)), accept=GONE)
            door.ask(list(map(rtnetlink.put_route, new)))
        return asking_address() if presence.seats else ""

    asks_from = namespaces.visit(namespace, route)
    if presence.has_names:
        first = presence.seats[0].address if presence.seats else presence.address
        lead_ports_to(first, namespace=namespace, link=presence.joining.link, on_link=presence.address)
    return asks_from
