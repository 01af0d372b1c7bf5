"""Compute which peers a tunnel leads to, and which addresses are routed to each (pure).

There is one `Remotes` for encrypted networks and one for unencrypted ones. An endpoint on a node that the tunnel cannot
reach has no route, so packets for it are rejected.
"""

from collections.abc import Iterable
from typing import NamedTuple

from pyswarm.proto.model.network_views import NetworkSettings, Peer
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.network.overlay.layout import IPV6_MTU_MIN, USUAL_MTU, tunnel_mtu, with_twin
from pyswarm.worker.network.overlay.rules import family_of
from pyswarm.worker.network.views import Changes, Turn, Views


class Hop(NamedTuple):
    """The route to an address: the node, the MTU of both tunnel ends, and the source of our ICMP errors."""

    node_number: int
    mtu: int
    gateway: str


class Difference(NamedTuple):
    """The hops that are touched, by address, as they were and as they are to be."""

    peers: list[Turn[Peer]]
    had: dict[str, Hop]
    wanted: dict[str, Hop]


class Remotes:
    """Begins with `views`. `peers` are the nodes that have endpoints and can be reached, by number."""

    def __init__(self, views: Views, data_path: DataPath, *, is_encrypted: bool) -> None:
        self._number = views.place.number
        self._data_path = data_path
        self._is_encrypted = is_encrypted
        self._on_node: dict[int, dict[str, NetworkSettings]] = {}
        for view in views.networks.values():
            if self._carries(view.settings):
                for endpoint in view.endpoints.values():
                    self._on_node.setdefault(endpoint.node_number, {})[endpoint.address] = view.settings
        self.peers = {number: peer for number in self._on_node if (peer := self._reached(number, views)) is not None}

    def hops(self) -> dict[str, Hop]:
        """Return the hop for each IPv4 and IPv6 address."""
        found: dict[str, Hop] = {}
        for number, peer in self.peers.items():
            found |= self._hops(peer, self._on_node[number].items())
        return found

    def follow(self, views: Views, changes: Changes) -> Difference:
        gone: dict[int, dict[str, NetworkSettings]] = {}
        come: dict[int, dict[str, NetworkSettings]] = {}
        for change in changes.networks:
            network = change.settings.new or change.settings.old
            if network is None or not self._carries(network):
                continue
            for turn in change.endpoints:
                for endpoint, found in zip(turn, (gone, come), strict=True):
                    if endpoint is not None:
                        found.setdefault(endpoint.node_number, {})[endpoint.address] = network
        turned = {peer.number for turn in changes.peers for peer in turn if peer is not None}
        difference = Difference([], {}, {})
        for number in sorted({*gone, *come, *turned}):
            self._follow_node(number, views, Turn(gone.get(number), come.get(number)), difference)
        return difference

    def _follow_node(
        self, number: int, views: Views, turn: Turn[dict[str, NetworkSettings]], difference: Difference
    ) -> None:
        gone, come = turn.old or {}, turn.new or {}
        there = self._on_node.setdefault(number, {})
        old, new = self.peers.pop(number, None), self._reached(number, views)
        difference.had.update(self._hops(old, (gone if old == new else there).items()))
        for address in gone:
            del there[address]
        there |= come
        difference.wanted.update(self._hops(new, (come if old == new else there).items()))
        if not there:
            del self._on_node[number]
            new = None
        if new is not None:
            self.peers[number] = new
        if old != new:
            difference.peers.append(Turn(old, new))

    def _carries(self, network: NetworkSettings) -> bool:
        return not network.is_local and network.is_encrypted == self._is_encrypted

    def _reached(self, number: int, views: Views) -> Peer | None:
        peer, own = views.peers.get(number), self._data_path
        if peer is None or number == self._number or not own.address or not peer.address:
            return None
        if family_of(own.address) != family_of(peer.address):
            return None
        return peer if not self._is_encrypted or (peer.public_key and own.public_key) else None

    def _hops(self, peer: Peer | None, endpoints: Iterable[tuple[str, NetworkSettings]]) -> dict[str, Hop]:
        if peer is None:
            return {}
        uplink = min(self._data_path.mtu or USUAL_MTU, peer.mtu or USUAL_MTU)
        mtu = tunnel_mtu(self._data_path.address, uplink, is_encrypted=self._is_encrypted)
        found = {}
        for address, network in endpoints:
            found[address] = Hop(peer.number, mtu, network.gateway)
            for twin in with_twin(address, network)[1:]:
                # The kernel takes the address that is most like the destination by itself.
                found[twin] = Hop(peer.number, max(mtu, IPV6_MTU_MIN), "")
        return found
