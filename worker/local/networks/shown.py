"""Describe the network links and ports of containers and tasks for clients (pure)."""

from typing import TYPE_CHECKING

from pyswarm.proto.codec.network_address import twin_of
from pyswarm.proto.codec.own_ids import built_in_id
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, NONE
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.own_containers import OwnContainer, OwnEndpoint, OwnLink, PortBinding
from pyswarm.worker.local.networks.ports import ANY
from pyswarm.worker.network.machine.plan import hardware_address_of
from pyswarm.worker.network.own.presence import Presence

if TYPE_CHECKING:
    from pyswarm.worker.network.networks import Networks


def on_network(
    id: str, network: NetworkSettings, address: str, *, hardware_address: str = "", aliases: tuple[str, ...] = ()
) -> OwnLink:
    address6 = gateway6 = ""
    if network.subnet6:
        own, gateway6 = (twin_of(a, subnet=network.subnet, subnet6=network.subnet6) for a in (address, network.gateway))
        address6 = f"{own}/{network.subnet6.partition('/')[2]}"
    with_length = f"{address}/{network.subnet.partition('/')[2]}"
    hardware_address = hardware_address or hardware_address_of(address)
    return OwnLink(id, network.name, with_length, network.gateway, address6, gateway6, hardware_address, aliases)


def on_bridge(id: str, network: "Networks") -> OwnLink:
    if (place := network.machine.place_of(id)) is None:
        return OwnLink(built_in_id(BRIDGE), BRIDGE)
    address, length, joining = place
    hardware_address = joining.hardware_address or hardware_address_of(address)
    gateway = network.machine.gateway
    return OwnLink(built_in_id(BRIDGE), BRIDGE, f"{address}/{length}", gateway, hardware_address=hardware_address)


def tasks_of(network: "Networks") -> list[OwnContainer]:
    """Return the links and ports of the tasks that have joined."""
    found, views, published = [], network.views.networks, network.machine.published()
    for id, wish in network.wishes.items():
        links = tuple(
            on_network(network_id, views[network_id].settings, address)
            for network_id, address in network.addresses_of(id).items()
            if network_id in views
        )
        if not wish.places:
            name = wish.built_in or BRIDGE
            links = (on_bridge(id, network) if name == BRIDGE else OwnLink(built_in_id(name), name), *links)
        opened = published.get(id, ()) if wish.built_in != NONE else ()
        ports = tuple(PortBinding(protocol, inside, ANY, outside) for protocol, outside, inside in opened)
        found.append(OwnContainer(id, links=links, ports=ports))
    return found


def link_of(id: str, endpoint: OwnEndpoint, known: Network | None, network: "Networks | None") -> OwnLink:
    """Return a container's link on an endpoint's network, which is `known` if it is a local network."""
    text, aliases = endpoint.network, endpoint.aliases
    if network is not None and (presence := network.own.present.get(id)) is not None:
        if text == BRIDGE and network.is_usable.is_set():
            return on_bridge(id, network)
        for seat in presence.seats:
            if text.casefold() in (seat.network_id, seat.network.name.casefold()):
                own = seat.hardware_address
                return on_network(seat.network_id, seat.network, seat.address, hardware_address=own, aliases=aliases)
    network_id, name = (known.id, known.spec.name) if known is not None else ("", text)
    return OwnLink(network_id, name, hardware_address=endpoint.hardware_address, aliases=aliases)


def networks_of(presence: Presence) -> list[tuple[str, str]]:
    """Return id and name of each network that a container is on."""
    built_in = BRIDGE if presence.is_on_bridge else presence.alone_on
    seats = [(seat.network_id, seat.network.name) for seat in presence.seats]
    return [(built_in_id(built_in), built_in), *seats] if built_in in BUILT_IN else seats
