"""The mesh's VXLAN device, its routes and its routing rule. Methods block briefly: call them from one thread.

The device has a route for the path addresses from this node, and a table for marked replies. Both lead to a placeholder
gateway, whose hardware address the `netdev` table replaces with the peer's (rules.py). A rootless node also has such a
route, table and rule for each peer, with the peer as the gateway (peer_routing.py).
"""

import socket
from collections.abc import Collection, Iterable
from ipaddress import IPv4Network
from typing import NamedTuple

from pyswarm.proto.model.network_views import Peer
from pyswarm.worker.kernel import rtnetlink, sysctls
from pyswarm.worker.kernel.rtnetlink import EXISTS, NOT_FOUND, Route, RtnetlinkSocket, Rule
from pyswarm.worker.network.datapath.tunnel import Tunnel, TunnelEnd, tunnel_address6
from pyswarm.worker.network.host.ipam import SUBNET6
from pyswarm.worker.network.host.path_addresses import NUMBER_MAX, entry_prefix_length, path_address
from pyswarm.worker.network.host.plan import IPV4, IPV6, MESH, Family
from pyswarm.worker.network.mesh.peer_routing import peer_mark, peer_mask
from pyswarm.worker.network.mesh.rules import own_address
from pyswarm.worker.network.model.tunnel_addressing import MESH_VNI, tunnel_address, tunnel_hardware_address
from pyswarm.worker.network.model.views import Delta
from pyswarm.worker.network.repair.link_state import LinkState, describe_route, find_repairs

ROUTING_TABLE = 0x707377
"""The bytes spell "psw"."""

RULE_PRIORITY = 90
"""Before the catch-all rules of VPNs (Tailscale's begin at 5210) and those of multi-homed machines."""

_PEER_RULE_PRIORITY = RULE_PRIORITY - 1

_THROW = 9
"""`RTN_THROW`: a route that makes the lookup continue with the next rule."""

_PLACEHOLDER_NODE = 0
_LOOSE = 2
_SOCKET_FAMILIES = {IPV4: socket.AF_INET, IPV6: socket.AF_INET6}


class DeviceConfig(NamedTuple):
    """The desired configuration of the device. `subnets` are the bridge's."""

    end: TunnelEnd
    mark: int
    subnets: frozenset[IPv4Network]
    routed_peers: tuple[Peer, ...] = ()

    @property
    def families(self) -> tuple[Family, ...]:
        return (IPV4, IPV6) if self.end.has_ipv6 else (IPV4,)


class MeshDevice:
    """`rtnl` is in the host's namespace, as is the calling thread."""

    def __init__(self, rtnl: RtnetlinkSocket) -> None:
        self._rtnl = rtnl
        self._tunnel = Tunnel(MESH, MESH_VNI, self._rtnl)

    def converge(self, config: DeviceConfig, peers: Collection[Peer]) -> None:
        """Create or repair everything, from any state. Raises FailedPrecondition if no tunnel is possible."""
        self._tunnel.converge(config.end, _with_gateway(config, peers), set_sysctls=lambda: self.set_sysctls(config))
        self.configure(config)

    def follow(self, deltas: Iterable[Delta[Peer]]) -> None:
        self._tunnel.follow(deltas)

    def exists(self) -> bool:
        """Whether the device exists, possibly created by a previous worker."""
        return self._rtnl.link(MESH) is not None

    def differences(self, config: DeviceConfig, peers: Collection[Peer]) -> list[str]:
        """Describe what `converge` would have to restore, apart from sysctls."""
        link = self._rtnl.link(MESH)
        if link is None or (link.ifindex, link.mtu) != (self._tunnel.index, config.end.mtu):
            return [f"link {MESH}"]
        state = LinkState(
            hardware_address=tunnel_hardware_address(config.end.number),
            addresses=tuple(_own_address(family, config) for family in config.families),
        )
        routes = {*self._routes_in(_rules(config)), *self._rtnl.routes(link=link.ifindex)}
        desired = (route for family in config.families for route in self._routes(family, config))
        return [
            *find_repairs(self._rtnl, link, state),
            *self._tunnel.differing_entries(_with_gateway(config, peers)),
            *(f"{MESH} {describe_route(route)}" for route in desired if route not in routes),
            *(f"routing rule {rule.priority}" for rule in _rules(config) if rule not in self._rtnl.rules(rule.family)),
        ]

    def set_sysctls(self, config: DeviceConfig) -> list[str]:
        """Set the device's sysctls, and return those that differed."""
        # Loose rp_filter overrides a strict `all`. Sources are validated against the reply table, so the host needs no
        # route of its own to a client. Clients may also be on this machine, and at 127.0.0.1.
        changed = sysctls.set_for_link(
            "ipv4", MESH, forwarding=1, rp_filter=_LOOSE, src_valid_mark=1, accept_local=1, route_localnet=1
        )
        if config.end.has_ipv6:
            changed += sysctls.forward_ipv6()
        if sysctls.has_ipv6():
            changed += sysctls.set_for_link("ipv6", MESH, accept_ra=0, disable_ipv6=int(not config.end.has_ipv6))
        return changed

    def configure(self, config: DeviceConfig) -> None:
        """Add the device's missing sysctls, addresses, routes and rule."""
        self.set_sysctls(config)
        desired = [route for family in config.families for route in self._routes(family, config)]
        self._rtnl.execute([self._address(family, config) for family in config.families], accept=EXISTS)
        self._rtnl.execute([rtnetlink.put_route(route) for route in desired])
        rules = _rules(config)
        self._rtnl.execute([rtnetlink.new_rule(rule) for rule in rules], accept=EXISTS)
        self._remove_except(desired, rules)

    def remove(self) -> None:
        """Remove the device, its routes and its rule, if they exist."""
        self._remove_except((), ())
        self._tunnel.remove()

    def _address(self, family: Family, config: DeviceConfig) -> rtnetlink.Request:
        address, length = _own_address(family, config)
        return rtnetlink.new_address(
            self._tunnel.index, address, length, has_route=False, has_link_scope=family == IPV4
        )

    def _routes(self, family: Family, config: DeviceConfig) -> list[Route]:
        routes = self._routes_via(_PLACEHOLDER_NODE, family, config, prefix_length=entry_prefix_length(family))
        for peer in config.routed_peers:
            routes += self._routes_via(peer.number, family, config, prefix_length=_host_prefix_length(family))
        return routes

    def _routes_via(self, node: int, family: Family, config: DeviceConfig, *, prefix_length: int) -> list[Route]:
        """Return the routes of a gateway's table for replies, and the route for its path addresses."""
        is_ipv4, table = family == IPV4, ROUTING_TABLE + node
        gateway = tunnel_address(node) if is_ipv4 else tunnel_address6(node)
        reply_route = Route("0.0.0.0" if is_ipv4 else "::", 0, self._tunnel.index, gateway, is_on_link=is_ipv4)
        prefix = path_address(family, entry=config.end.number, node=node)
        # Packets forwarded to this node have the same mark as its replies, but must reach the bridge.
        subnets = [(str(net.network_address), net.prefixlen) for net in (config.subnets if is_ipv4 else [SUBNET6])]
        # systemd-networkd deletes other programs' routes that have no link, unless their protocol is the kernel's.
        throw_route = Route("", 0, table=table, kind=_THROW, protocol=rtnetlink.KERNEL_PROTOCOL)
        return [
            *(throw_route._replace(destination=address, prefix_length=length) for address, length in subnets),
            reply_route._replace(table=table),
            reply_route._replace(destination=prefix, prefix_length=prefix_length),
        ]

    def _routes_in(self, rules: Iterable[Rule]) -> list[Route]:
        """Return the routes in the common table for replies, and in the tables of these rules."""
        tables = {ROUTING_TABLE, *(rule.table for rule in rules)}
        return [route for table in sorted(tables) for route in self._rtnl.routes(table)]

    def _remove_except(self, routes: Collection[Route], rules: Collection[Rule]) -> None:
        all_rules = dict.fromkeys(rule for family in _SOCKET_FAMILIES.values() for rule in self._rtnl.rules(family))
        own_rules = list(filter(_is_own_rule, all_rules))
        requests = [rtnetlink.del_rule(rule) for rule in own_rules if rule not in rules]

        keep = {_route_key(route) for route in routes}
        requests += [
            rtnetlink.del_route(route) for route in self._routes_in(own_rules) if _route_key(route) not in keep
        ]
        self._rtnl.execute(requests, accept=NOT_FOUND)


def _route_key(route: Route) -> tuple[int, str, int]:
    return route.table, route.destination, route.prefix_length


def _is_own_rule(rule: Rule) -> bool:
    is_peer_rule = rule.priority == _PEER_RULE_PRIORITY and 0 < rule.table - ROUTING_TABLE <= NUMBER_MAX
    return is_peer_rule or rule.table == ROUTING_TABLE


def _host_prefix_length(family: Family) -> int:
    return 32 if family == IPV4 else 128


def _with_gateway(config: DeviceConfig, peers: Collection[Peer]) -> list[Peer]:
    return [Peer(_PLACEHOLDER_NODE, address=config.end.address), *peers]


def _own_address(family: Family, config: DeviceConfig) -> tuple[str, int]:
    return own_address(family, config.end.number), _host_prefix_length(family)


def _rules(config: DeviceConfig) -> list[Rule]:
    rules = []
    for family in (_SOCKET_FAMILIES[each] for each in config.families):
        rules.append(Rule(family, RULE_PRIORITY, ROUTING_TABLE, config.mark, config.mark))
        for peer in config.routed_peers:
            mark, mask = peer_mark(config.mark, peer.number), peer_mask(config.mark)
            rules.append(Rule(family, _PEER_RULE_PRIORITY, ROUTING_TABLE + peer.number, mark, mask))
    return rules
