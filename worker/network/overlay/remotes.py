"""Compute which peers a tunnel leads to, and which addresses are routed to each (pure).

There is one `Remotes` for the plain tunnel and one for the tunnel inside WireGuard. The state of the path to a node
decides which of them routes its endpoints, except that an encrypted network never uses the plain one. An endpoint that
neither can reach has no route, so packets for it are rejected.
"""

from collections.abc import Iterable
from typing import NamedTuple

from pyswarm.proto.model.network_views import NetworkSettings, Peer
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.network.model.peer_paths import PathStates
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
    """Initialized from `views`. `peers` are the nodes that may exchange packets through the tunnel, by number."""

    def __init__(self, views: Views, data_path: DataPath, *, is_encrypted: bool) -> None:
        self._number = views.place.number
        self._data_path = data_path
        self._is_encrypted = is_encrypted
        self._states = PathStates(views, data_path)
        self._endpoints_by_node: dict[int, dict[str, NetworkSettings]] = {}
        for view in views.networks.values():
            if self._carries(view.settings):
                for endpoint in view.endpoints.values():
                    self._endpoints_by_node.setdefault(endpoint.node_number, {})[endpoint.address] = view.settings
        reachable = filter(None, (self._reachable_peer(number, views) for number in views.peers))
        self.peers = {peer.number: peer for peer in reachable if self._is_needed(peer)}

    def hops(self) -> dict[str, Hop]:
        """Return the hop for each IPv4 and IPv6 address."""
        hops: dict[str, Hop] = {}
        for number, peer in self.peers.items():
            hops |= self._hops(peer, self._endpoints_by_node.get(number, {}).items())
        return hops

    def is_relied_on(self) -> bool:
        """Whether any traffic has no other way than the encrypted tunnel."""
        return bool(self.hops()) or any(self._states.of(peer).sends_encrypted for peer in self.peers.values())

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
        if new is not None and not self._is_needed(new):
            new = None
        if new is not None:
            self.peers[number] = new
        if old != new:
            diff.peers.append(Delta(old, new))

    def _carries(self, network: NetworkSettings) -> bool:
        """Whether the network uses this tunnel on any path."""
        if self._is_encrypted:
            return not network.is_local and (network.is_encrypted or self._states.uses_wireguard)
        return not network.is_local and not network.is_encrypted

    def _is_needed(self, peer: Peer) -> bool:
        """The routing mesh and the probes use WireGuard even to a node without endpoints."""
        return peer.number in self._endpoints_by_node or (
            self._is_encrypted and self._states.of(peer).accepts_encrypted
        )

    def _reachable_peer(self, number: int, views: Views) -> Peer | None:
        peer, local = views.peers.get(number), self._data_path
        if peer is None or number == self._number or not local.address or not peer.address:
            return None
        if family_of(local.address) != family_of(peer.address):
            return None
        if self._is_encrypted:
            return peer if peer.public_key and local.public_key else None
        return peer if self._states.of(peer).accepts_plain else None

    def _hops(self, peer: Peer | None, endpoints: Iterable[tuple[str, NetworkSettings]]) -> dict[str, Hop]:
        if peer is None:
            return {}
        uplink = min(self._data_path.mtu or DEFAULT_MTU, peer.mtu or DEFAULT_MTU)
        mtu = tunnel_mtu(self._data_path.address, uplink, is_encrypted=self._is_encrypted)
        state = self._states.of(peer)
        is_path_in_use = state.sends_encrypted if self._is_encrypted else state.sends_plain
        hops = {}
        for address, network in endpoints:
            if not is_path_in_use and not network.is_encrypted:
                continue
            hops[address] = Hop(peer.number, mtu, network.gateway)
            for address6 in with_ipv6(address, network)[1:]:
                # The kernel picks the source address that is closest to the destination by itself.
                hops[address6] = Hop(peer.number, max(mtu, IPV6_MTU_MIN), "")
        return hops
