"""The network sandbox of a running standalone container, and the view updates that follow from it (pure)."""

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.proto.codec.own_ids import is_own_id
from pyswarm.proto.model.network_views import Endpoint, NetworkNews, NetworkSettings, Share
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.proto.model.own_containers import PortBinding
from pyswarm.worker.network.machine.joining import Joining
from pyswarm.worker.network.views import News, Views
from pyswarm.worker.network.wiring import free_link


class Seat(Struct, frozen=True, omit_defaults=True):
    """An attachment to a local or cluster network. `links` are (alias, name), for this container only."""

    network_id: str
    network: NetworkSettings
    address: str
    link: str
    hardware_address: str = ""
    aliases: tuple[str, ...] = ()
    links: tuple[tuple[str, str], ...] = ()

    @property
    def is_of_node(self) -> bool:
        return is_own_id(self.network_id)


class Presence(Struct, frozen=True, omit_defaults=True):
    """One that is `alone_on` host or "container:ID" has no namespace of its own; one on none has no link.

    Nor has one that was disconnected from its last network. Its `ports` stay reserved, and are closed.

    `address` and `gateway` are those of its link to the host. `has_names`: its resolv.conf names our DNS server.
    `seats` are its network attachments.
    """

    id: str
    name: str
    alone_on: str = ""
    joining: Joining = Joining()
    is_on_bridge: bool = False
    address: str = ""
    gateway: str = ""
    seats: tuple[Seat, ...] = ()
    ports: tuple[PortBinding, ...] = ()
    dns_servers: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    has_names: bool = False

    @property
    def open_ports(self) -> tuple[PortBinding, ...]:
        return self.ports if self.joining.link else ()


def seated(presence: Presence, seats: tuple[Seat, ...], *, is_on_bridge: bool) -> Presence:
    """Return the sandbox on these networks, with the matching link to the host and isolation settings."""
    joining = presence.joining
    if seats or is_on_bridge:
        if not joining.link:
            has_ipv6 = joining.has_ipv6 or any(seat.network.subnet6 for seat in seats)
            joining = Joining(link=free_link([seat.link for seat in seats]), has_ipv6=has_ipv6)
        may_call_out = is_on_bridge or any(not seat.network.is_internal for seat in seats)
        joining = replace(joining, is_apart=not is_on_bridge, may_call_out=may_call_out)
    else:
        joining = Joining(link="", has_ipv6=joining.has_ipv6)  # its IPv6 ports need that when it is connected again
    return replace(presence, seats=seats, is_on_bridge=is_on_bridge, joining=joining)


def arrivals(presences: Iterable[Presence], views: Views) -> News:
    """Return the update that adds containers to the views of local networks; a network appears with its first one."""
    told, known = [], set[str]()
    for presence in presences:
        for seat in presence.seats:
            if seat.is_of_node:
                is_new = seat.network_id not in views.networks and seat.network_id not in known
                known.add(seat.network_id)
                endpoint = Endpoint(seat.address, 0, presence.id, presence.name, seat.aliases, is_serving=True)
                told.append(NetworkNews(seat.network_id, seat.network if is_new else None, (endpoint,)))
    return News(networks=tuple(told))


def departures(seats: Iterable[Seat], views: Views) -> News:
    """Return the update that removes one container's attachments from the views. A network goes with its last one."""
    left = [
        (seat, len(view.endpoints))
        for seat in seats
        if seat.is_of_node and (view := views.networks.get(seat.network_id)) and seat.address in view.endpoints
    ]
    return News(
        networks=tuple(NetworkNews(s.network_id, gone_endpoints=(s.address,)) for s, count in left if count > 1),
        gone_networks=tuple(seat.network_id for seat, count in left if count == 1),
    )


def shadowing(present: Iterable[Presence], shares: Iterable[Share]) -> tuple[NetworkTrouble, ...]:
    """Report services' published ports that are shadowed by a standalone container on this node, which has priority."""
    holders = {(port.host_port, port.protocol): each.name for each in present for port in each.open_ports}
    both = sorted(holders.keys() & {(share.port, share.protocol) for share in shares}) if holders else []
    if not both:
        return ()
    (number, protocol), name = both[0], holders[both[0]]
    more = f" (and {len(both) - 1} more)" if len(both) > 1 else ""
    what = f"port {number}/{protocol}{more} of a service leads to container {name} on this node, which publishes it too"
    return (NetworkTrouble(what, f"Stop container {name} there, or publish another port."),)
