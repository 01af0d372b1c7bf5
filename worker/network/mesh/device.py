"""The mesh's VXLAN device, its routes and its routing rule. Methods block briefly: call them from one thread.

The device has a route for the path addresses from this node, and a table for marked replies. Both lead to a placeholder
gateway, whose hardware address the `netdev` table replaces with the peer's (rules.py).
"""

import socket
from collections.abc import Collection, Iterable
from ipaddress import IPv4Network
from typing import NamedTuple

from pyswarm.proto.model.network_views import Peer
from pyswarm.worker.network import rtnetlink
from pyswarm.worker.network.data_path import MESH_VNI, stand_in, tunnel_hardware_address
from pyswarm.worker.network.link_state import LinkState, describe_route, find_repairs
from pyswarm.worker.network.machine import routing_switches
from pyswarm.worker.network.machine.ipam import SUBNET6
from pyswarm.worker.network.machine.plan import IPV4, IPV6, MESH, Family
from pyswarm.worker.network.mesh.rules import own_address
from pyswarm.worker.network.mesh.ways import entry_prefix_length, way
from pyswarm.worker.network.rtnetlink import EXISTS, GONE, Door, Route, Rule
from pyswarm.worker.network.tunnel import End, Tunnel, stand_in6
from pyswarm.worker.network.views import Turn

ROUTING_TABLE = 0x707377
"""The bytes spell "psw"."""

RULE_PRIORITY = 90
"""Before the rules of VPNs that take everything (Tailscale's begin at 5210), and of machines with several cards."""

_THROW = 9
"""`RTN_THROW`: a route that says to ask the next rule."""

_NOBODY = 0
_LOOSE = 2
_SOCKET_FAMILIES = {IPV4: socket.AF_INET, IPV6: socket.AF_INET6}


class Shape(NamedTuple):
    """The desired configuration of the device. `subnets` are the bridge's."""

    end: End
    mark: int
    subnets: frozenset[IPv4Network]

    @property
    def families(self) -> tuple[Family, ...]:
        return (IPV4, IPV6) if self.end.has_ipv6 else (IPV4,)


class Device:
    """In the namespace of the thread that makes it."""

    def __init__(self) -> None:
        self._door = Door()
        self._tunnel = Tunnel(MESH, MESH_VNI, self._door)

    def converge(self, shape: Shape, peers: Collection[Peer]) -> None:
        """Create or repair everything, whatever the previous state. Raises FailedPrecondition if no tunnel
        is possible.
        """
        self._tunnel.converge(shape.end, _with_gateway(shape, peers))
        self.furnish(shape)

    def follow(self, turns: Iterable[Turn[Peer]]) -> None:
        self._tunnel.follow(turns)

    def is_there(self) -> bool:
        """Whether there is a device, be it a predecessor's."""
        return self._door.link(MESH) is not None

    def differences(self, shape: Shape, peers: Collection[Peer]) -> list[str]:
        """Describe what `converge` would have to restore, apart from sysctls."""
        link = self._door.link(MESH)
        if link is None or (link.ifindex, link.mtu) != (self._tunnel.index, shape.end.mtu):
            return [f"link {MESH}"]
        state = LinkState(
            hardware_address=tunnel_hardware_address(shape.end.number),
            addresses=tuple(_own_address(family, shape) for family in shape.families),
        )
        routes = {*self._door.routes(ROUTING_TABLE), *self._door.routes(link=link.ifindex)}
        wanted = (route for family in shape.families for route in self._routes(family, shape))
        return [
            *find_repairs(self._door, link, state),
            *self._tunnel.differing_entries(_with_gateway(shape, peers)),
            *(f"{MESH} {describe_route(route)}" for route in wanted if route not in routes),
            *(f"routing rule {rule.priority}" for rule in _rules(shape) if rule not in self._door.rules(rule.family)),
        ]

    def set_sysctls(self, shape: Shape) -> list[str]:
        """Return those that differed."""
        # Loose, which wins over a strict `all`; and a client counts as reachable by the table for its answers, so the
        # machine needs no route of its own to it. Clients may be on this machine, and at 127.0.0.1.
        changed = routing_switches.set_of_link(
            "ipv4", MESH, forwarding=1, rp_filter=_LOOSE, src_valid_mark=1, accept_local=1, route_localnet=1
        )
        if shape.end.has_ipv6:
            changed += routing_switches.forward_ipv6()
        if routing_switches.has_ipv6():
            changed += routing_switches.set_of_link("ipv6", MESH, accept_ra=0, disable_ipv6=int(not shape.end.has_ipv6))
        return changed

    def furnish(self, shape: Shape) -> None:
        """Add the device's missing sysctls, addresses, routes and rule."""
        self.set_sysctls(shape)
        wanted = [route for family in shape.families for route in self._routes(family, shape)]
        self._door.ask([self._address(family, shape) for family in shape.families], accept=EXISTS)
        self._door.ask([rtnetlink.put_route(route) for route in wanted])
        rules = _rules(shape)
        self._door.ask([rtnetlink.new_rule(rule) for rule in rules], accept=EXISTS)
        self._take_away_but(wanted, rules)

    def remove(self) -> None:
        """Leave nothing, be there anything or not."""
        self._take_away_but((), ())
        self._tunnel.remove()

    def close(self) -> None:
        self._door.close()

    def _address(self, family: Family, shape: Shape) -> rtnetlink.Request:
        address, length = _own_address(family, shape)
        return rtnetlink.new_address(self._tunnel.index, address, length, has_route=False, is_of_link=family == IPV4)

    def _routes(self, family: Family, shape: Shape) -> list[Route]:
        is_ipv4 = family == IPV4
        gateway = stand_in(_NOBODY) if is_ipv4 else stand_in6(_NOBODY)
        answers = Route("0.0.0.0" if is_ipv4 else "::", 0, self._tunnel.index, gateway, is_on_link=is_ipv4)
        first = way(family, entry=shape.end.number, node=_NOBODY)
        # What is handed to this node is marked like its answers, and has to reach the bridge.
        inside = [(str(net.network_address), net.prefixlen) for net in (shape.subnets if is_ipv4 else [SUBNET6])]
        return [
            *(Route(address, length, table=ROUTING_TABLE, kind=_THROW) for address, length in inside),
            answers._replace(table=ROUTING_TABLE),
            answers._replace(destination=first, prefix_length=entry_prefix_length(family)),
        ]

    def _take_away_but(self, routes: Collection[Route], rules: Collection[Rule]) -> None:
        kept = {route[:2] for route in routes}
        found = dict.fromkeys(rule for family in _SOCKET_FAMILIES.values() for rule in self._door.rules(family))
        requests = [rtnetlink.del_rule(rule) for rule in found if rule.table == ROUTING_TABLE and rule not in rules]
        requests += [rtnetlink.del_route(route) for route in self._door.routes(ROUTING_TABLE) if route[:2] not in kept]
        self._door.ask(requests, accept=GONE)


def _with_gateway(shape: Shape, peers: Collection[Peer]) -> list[Peer]:
    return [Peer(_NOBODY, address=shape.end.address), *peers]


def _own_address(family: Family, shape: Shape) -> tuple[str, int]:
    return own_address(family, shape.end.number), 32 if family == IPV4 else 128


def _rules(shape: Shape) -> list[Rule]:
    return [Rule(_SOCKET_FAMILIES[f], RULE_PRIORITY, ROUTING_TABLE, shape.mark, shape.mark) for f in shape.families]
