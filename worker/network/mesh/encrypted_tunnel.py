"""The VXLAN device that carries the mesh's frames inside WireGuard. Methods block briefly: call them from one thread.

It is in the host's namespace, but its UDP socket is in the overlay namespace, beside the WireGuard device. It has no
address and no route. The `netdev` table (rules.py) moves frames between it and the mesh's own device, so all other
rules, and the host's firewalls, see only that one.
"""

from collections.abc import Collection, Iterable
from pathlib import Path

from pyswarm.proto.model.network_views import Peer
from pyswarm.worker.kernel import namespaces, sysctls
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket
from pyswarm.worker.network.datapath.tunnel import ANY_ADDRESS, Tunnel, TunnelEnd, inside_wireguard
from pyswarm.worker.network.host.plan import ENCRYPTED_MESH
from pyswarm.worker.network.model.tunnel_addressing import ENCRYPTED_MESH_VNI
from pyswarm.worker.network.model.views import Delta

_OWN_NAMESPACE = Path("/proc/thread-self/ns/net")


class EncryptedTunnel:
    """`rtnl` is in the host's namespace, as is the calling thread. A peer without a key gets no frame to it."""

    def __init__(self, rtnl: RtnetlinkSocket, overlay_namespace: Path) -> None:
        self._rtnl = rtnl
        self._overlay_namespace = overlay_namespace
        self._tunnel = Tunnel(ENCRYPTED_MESH, ENCRYPTED_MESH_VNI, rtnl)

    def converge(self, mesh: TunnelEnd, peers: Iterable[Peer]) -> None:
        """Create or repair the device. `mesh` is this node's end of the mesh's own device."""
        end = TunnelEnd(mesh.number, ANY_ADDRESS, mesh.port, mesh.mtu)
        with namespaces.within(self._overlay_namespace, RtnetlinkSocket) as overlay:
            self._tunnel = Tunnel(ENCRYPTED_MESH, ENCRYPTED_MESH_VNI, self._rtnl, created_in=(overlay, _OWN_NAMESPACE))
            self._tunnel.converge(end, [inside_wireguard(peer) for peer in peers])
        if sysctls.has_ipv6():
            sysctls.set_for_link("ipv6", ENCRYPTED_MESH, disable_ipv6=1)

    def follow(self, deltas: Iterable[Delta[Peer]]) -> None:
        self._tunnel.follow(Delta(old and inside_wireguard(old), new and inside_wireguard(new)) for old, new in deltas)

    def differences(self, peers: Collection[Peer]) -> list[str]:
        """Describe what `converge` would have to restore."""
        link = self._rtnl.link(ENCRYPTED_MESH)
        if link is None or link.ifindex != self._tunnel.index or not link.is_up:
            return [f"link {ENCRYPTED_MESH}"]
        return self._tunnel.differing_entries([inside_wireguard(peer) for peer in peers])

    def remove(self) -> None:
        self._tunnel.remove()
