"""The path to other nodes' endpoints: a tunnel, which exists only while it has peers, and a route for each address.

The encrypted tunnel runs inside the encryption device (WireGuard), between the nodes' tunnel addresses. Their namespace
has no other way out, so its packets cannot leave the node unencrypted. remotes.py chooses the tunnel.
"""

from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Protocol

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.network_views import LocalNodeInfo, Peer
from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.worker.kernel import rtnetlink
from pyswarm.worker.kernel.rtnetlink import NOT_FOUND, Route, RtnetlinkSocket
from pyswarm.worker.network.datapath.tunnel import ANY_ADDRESS, Tunnel, TunnelEnd, inside_wireguard, tunnel_address6
from pyswarm.worker.network.model.tunnel_addressing import (
    ENCRYPTED_VNI,
    OVERLAY_VNI,
    tunnel_address,
    tunnel_overhead_bytes,
)
from pyswarm.worker.network.model.views import Changes, Delta, Views
from pyswarm.worker.network.overlay import layout
from pyswarm.worker.network.overlay.namespace import OverlayNamespace
from pyswarm.worker.network.overlay.remotes import Hop, Remotes


class EncryptionDevice(Protocol):
    """Manages `layout.ENCRYPTION_DEVICE`, which leads from this node's tunnel address to those of its peers.

    Methods block, and are called by a thread in the host's namespace.
    """

    def converge(self, *, namespace: Path, place: LocalNodeInfo, peers: Collection[Peer], mtu: int) -> list[str]:
        """Ensure that the device is in `namespace`, with its address, route and peers. Return what was changed."""

    def follow(self, deltas: Iterable[Delta[Peer]], /) -> None:
        """Apply added, removed and changed peers."""

    def remove(self, namespace: Path, /) -> None:
        """Remove the device, if it exists."""

    def close(self) -> None:
        """Close the sockets; the device stays."""


class RemotePath:
    """The plain tunnel."""

    _is_encrypted = False
    problems: tuple[NetworkTrouble, ...] = ()
    """Replaced atomically, so that other threads may read it."""

    def __init__(self, netns: OverlayNamespace, data_path: DataPath, tunnel: Tunnel) -> None:
        self._netns = netns
        self._data_path = data_path
        self._tunnel = tunnel
        self._remotes = Remotes(Views(), data_path, is_encrypted=self._is_encrypted)

    def converge(self, views: Views) -> None:
        """Set up the tunnel if the views need it. The caller then applies `routes` and calls `remove_if_unused`."""
        self._remotes = Remotes(views, self._data_path, is_encrypted=self._is_encrypted)
        self._tunnel.index = 0
        if self._remotes.peers:
            self._set_up(views.place)

    def remove_if_unused(self) -> None:
        if not self._remotes.peers:
            self.remove()

    def restore_unwatched_settings(self) -> None:
        """Restore the settings for which the kernel sends no change notifications."""
        if self._tunnel.index:
            self._netns.accept_any_source(self._tunnel.name)

    def routes(self) -> list[Route]:
        hops = self._remotes.hops() if self._tunnel.index else {}
        return [self._route(address, hop) for address, hop in hops.items() if self._netns.supports_family_of(address)]

    def follow(self, views: Views, changes: Changes) -> None:
        deltas, previous, desired = self._remotes.follow(views, changes)
        previous = {ip: hop for ip, hop in previous.items() if self._netns.supports_family_of(ip)}
        desired = {ip: hop for ip, hop in desired.items() if self._netns.supports_family_of(ip)}
        if not self._remotes.peers:
            if deltas:
                self.remove()
            return
        if not self._tunnel.index:
            self._set_up(views.place)
        elif deltas:
            self._follow_peers(deltas)
        if not self._tunnel.index:
            return
        added = [self._route(address, hop) for address, hop in desired.items() if previous.get(address) != hop]
        removed = [self._route(address, hop) for address, hop in previous.items() if address not in desired]
        self._netns.rtnl.execute([rtnetlink.put_route(route) for route in added])
        self._netns.rtnl.execute([rtnetlink.del_route(route) for route in removed], accept=NOT_FOUND)

    def remove(self) -> None:
        self._tunnel.remove()

    def _set_up(self, place: LocalNodeInfo) -> None:
        self._set_up_tunnel(place, self._data_path.address, self._remotes.peers.values())

    def _set_up_tunnel(self, place: LocalNodeInfo, address: str, peers: Collection[Peer]) -> None:
        mtu = max(self._mtu(), layout.IPV6_MTU_MIN)
        end = TunnelEnd(place.number, address, place.port, mtu, self._netns.has_ipv6)
        self._netns.changes += self._tunnel.converge(end, peers)
        self._netns.accept_any_source(self._tunnel.name)

    def _follow_peers(self, deltas: list[Delta[Peer]]) -> None:
        self._tunnel.follow(deltas)

    def _mtu(self) -> int:
        return layout.tunnel_mtu(self._data_path.address, self._data_path.mtu, is_encrypted=self._is_encrypted)

    def _route(self, address: str, hop: Hop) -> Route:
        link = self._tunnel.index
        if ":" in address:
            return Route(address, 128, link, tunnel_address6(hop.node_number), mtu=hop.mtu)
        return Route(
            address, 32, link, tunnel_address(hop.node_number), is_on_link=True, mtu=hop.mtu, source=hop.gateway
        )


class EncryptedRemotePath(RemotePath):
    _is_encrypted = True

    def __init__(
        self, netns: OverlayNamespace, data_path: DataPath, tunnel: Tunnel, encryption: EncryptionDevice
    ) -> None:
        super().__init__(netns, data_path, tunnel)
        self._encryption = encryption
        self._place = LocalNodeInfo()

    def remove(self) -> None:
        super().remove()
        self.problems = ()
        self._encryption.remove(self._netns.path)

    def restore_unwatched_settings(self) -> None:
        """WireGuard sends no notification when its key, port or peers change."""
        super().restore_unwatched_settings()
        if self._tunnel.index:
            self._set_up_encryption(self._place)
        elif self._remotes.peers:
            self._set_up(self._place)

    def _set_up(self, place: LocalNodeInfo) -> None:
        self._place = place
        try:
            self._set_up_encryption(place)
        except FailedPrecondition as error:
            if self._remotes.is_relied_on():
                raise
            # The node's traffic still flows, so its network must not count as broken.
            remedy = f"Its traffic to other nodes stays unencrypted until WireGuard works. {error.remedy}"
            self.problems = (NetworkTrouble(error.message, remedy, keeps_path_plain=True),)
            return
        self.problems = ()
        self._set_up_tunnel(place, ANY_ADDRESS, [inside_wireguard(peer) for peer in self._remotes.peers.values()])

    def _set_up_encryption(self, place: LocalNodeInfo) -> None:
        mtu = self._mtu() + tunnel_overhead_bytes(tunnel_address(place.number))
        peers = list(self._remotes.peers.values())
        self._netns.changes += self._encryption.converge(namespace=self._netns.path, place=place, peers=peers, mtu=mtu)

    def _follow_peers(self, deltas: list[Delta[Peer]]) -> None:
        self._encryption.follow(deltas)
        self._tunnel.follow(
            [Delta(old and inside_wireguard(old), new and inside_wireguard(new)) for old, new in deltas]
        )


def remote_paths(
    netns: OverlayNamespace, data_path: DataPath, host: RtnetlinkSocket, encryption: EncryptionDevice
) -> tuple[RemotePath, RemotePath]:
    """Return both paths; `host` is a netlink socket in the namespace that has the data address."""
    plain = Tunnel(layout.PLAIN_TUNNEL, OVERLAY_VNI, netns.rtnl, created_in=(host, netns.path))
    encrypted = Tunnel(layout.ENCRYPTED_TUNNEL, ENCRYPTED_VNI, netns.rtnl)
    return RemotePath(netns, data_path, plain), EncryptedRemotePath(netns, data_path, encrypted, encryption)
