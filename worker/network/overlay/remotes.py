"""Compute which peers a tunnel leads to, and which addresses are routed to each (pure).

There is one `Remotes` for encrypted networks and one for unencrypted ones. An endpoint on a node that the tunnel cannot
reach has no route, so packets for it are rejected.
"""

from collections.abc import Iterable
from typing import NamedTuple

from pyswarm.proto.model.network_views import NetworkSettings, Peer
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.network.model.views import Changes, Delta, Views
from pyswarm.worker.network.overlay.elements import family_of
from pyswarm.worker.network.overlay.layout import DEFAULT_MTU, IPV6_MTU_MIN, tunnel_mtu, with_ipv6


class Hop(NamedTuple):
    """The route to an address: the node, the MTU of both tunnel ends, and the source of our ICMP errors."""

    node_number: int
    mtu: int
    gateway: str


class RouteDiff(NamedTuple):
    """The old and the new versions of the changed hops, by address."""

    peers: list[Delta[Peer]]
    previous: dict[str, Hop]
    desired: dict[str, Hop]


class Remotes:
    """Initialized from `views`. `peers` are the reachable nodes that have endpoints, by number."""

    def __init__(self, views: Views, data_path: DataPath, *, is_encrypted: bool) -> None:
        self._number = views.place.number
        self._data_path = data_path
        self._is_encrypted = is_encrypted
        self._endpoints_by_node: dict[int, dict[str, NetworkSettings]] = {}
        for view in views.networks.values():
            if self._carries(view.settings):
                for endpoint in view.endpoints.values():
                    self._endpoints_by_node.setdefault(endpoint.node_number, {})[endpoint.address] = view.settings
        self.peers = {
            number: peer
            for number in self._endpoints_by_node
            if (peer := self._reachable_peer(number, views)) is not None
        }

    def hops(self) -> dict[str, Hop]:
        """Return the hop for each IPv4 and IPv6 address."""
        hops: dict[str, Hop] = {}
        for number, peer in self.peers.items():
            hops |= self._hops(peer, self._endpoints_by_node[number].items())
        return hops

    def follow(self, views: Views, changes: Changes) -> RouteDiff:
        removed: dict[int, dict[str, NetworkSettings]] = {}
        added: dict[int, dict[str, NetworkSettings]] = {}
        for change in changes.networks:
            network = change.settings.new or change.settings.old
            if network is None or not self._carries(network):
                continue
            for delta in change.endpoints:
                for endpoint, by_node in zip(delta, (removed, added), strict=True):
                    if endpoint is not None:
                        by_node.setdefault(endpoint.node_number, {})[endpoint.address] = network
        changed = {peer.number for delta in changes.peers for peer in delta if peer is not None}
        diff = RouteDiff([], {}, {})
        for number in sorted({*removed, *added, *changed}):
            self._follow_node(number, views, Delta(removed.get(number), added.get(number)), diff)
        return diff

    def _follow_node(
        self, number: int, views: Views, delta: Delta[dict[str, NetworkSettings]], diff: RouteDiff
    ) -> None:
        removed, added = delta.old or {}, delta.new or {}
        existing = self._endpoints_by_node.setdefault(number, {})
        old, new = self.peers.pop(number, None), self._reachable_peer(number, views)
        diff.previous.update(self._hops(old, (removed if old == new else existing).items()))
        for address in removed:
            del existing[address]
        existing |= added
        diff.desired.update(self._hops(new, (added if old == new else existing).items()))
        if not existing:
            del self._endpoints_by_node[number]
            new = None
        if new is not None:
            self.peers[number] = new
        if old != new:
            diff.peers.append(Delta(old, new))

    def _carries(self, network: NetworkSettings) -> bool:
        return not network.is_local and network.is_encrypted == self._is_encrypted

    def _reachable_peer(self, number: int, views: Views) -> Peer | None:
        peer, local = views.peers.get(number), self._data_path
        if peer is None or number == self._number or not local.address or not peer.address:
            return None
        if family_of(local.address) != family_of(peer.address):
            return None
        return peer if not self._is_encrypted or (peer.public_key and local.public_key) else None

    def _hops(self, peer: Peer | None, endpoints: Iterable[tuple[str, NetworkSettings]]) -> dict[str, Hop]:
        if peer is None:
            return {}
        uplink = min(self._data_path.mtu or DEFAULT_MTU, peer.mtu or DEFAULT_MTU)
        mtu = tunnel_mtu(self._data_path.address, uplink, is_encrypted=self._is_encrypted)
        hops = {}
        for address, network in endpoints:
            hops[address] = Hop(peer.number, mtu, network.gateway)
            for address6 in with_ipv6(address, network)[1:]:
                # The kernel picks the source address that is closest to the destination by itself.
                hops[address6] = Hop(peer.number, max(mtu, IPV6_MTU_MIN), "")
        return hops
