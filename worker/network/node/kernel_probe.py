"""Find out which kinds of network the kernel and libnftables support, by setting them up in a temporary namespace.

Versions are not compared, because distributions backport features or omit them.
"""

from collections.abc import Callable
from contextlib import closing
from typing import NamedTuple

from pyswarm.common.daemon.free_memory import trim_heap
from pyswarm.common.node.probes.id_map import in_user_namespace
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.network_views import Peer
from pyswarm.proto.model.networks import DEFAULT_DATA_PATH_PORT
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket, Vxlan
from pyswarm.worker.network.host import isolation
from pyswarm.worker.network.host.plan import ENCRYPTED_MESH, IPV4, MESH
from pyswarm.worker.network.host.ports import Port
from pyswarm.worker.network.mesh import rules as mesh_rules
from pyswarm.worker.network.mesh.slots import Slots
from pyswarm.worker.network.model.tunnel_addressing import MESH_VNI, tunnel_hardware_address
from pyswarm.worker.network.overlay import rules as overlay_rules

_PEER = 2
_ROUTED_PEERS = (Peer(_PEER, address="240.0.0.2"),) if in_user_namespace() else None
_NODE = mesh_rules.LocalNode(number=1, address="240.0.0.1", mark=1, path_mtu=1200, routed_peers=_ROUTED_PEERS)

_INET_RULES = """\
table inet trial {
  chain prerouting { type filter hook prerouting priority raw; fib daddr type local notrack; }
}
"""
"""In `inet` tables, such as that of the data path's guard, `fib` is a separate kernel module."""


class MissingSupport(NamedTuple):
    """Each field is the reason why the machine does not support that feature, or empty."""

    overlay: str
    mesh: str
    wireguard: str
    encrypted_mesh: str = ""

    @property
    def can_encrypt(self) -> bool:
        return not (self.overlay or self.wireguard or self.encrypted_mesh)


def missing_support() -> MissingSupport:
    """Leave nothing behind, except for the modules that the kernel loads."""
    try:
        return namespaces.run_in_temporary(_probe)
    except OSError as error:
        reason = f"failed to create a network namespace with nftables ({error.strerror})"
    except SwarmError as error:
        reason = error.message
    finally:
        trim_heap()  # libnftables has freed its cache of the tables
    return MissingSupport(reason, reason, reason)


def _probe() -> MissingSupport:
    with closing(PacketFilter()) as packet_filter:

        def load(subject: str, script: str) -> str:
            return _reason_if_fails(f"nftables rejects {subject}", lambda: packet_filter.run(script))

        isolation_rules = isolation.table_script(isolation.FRAMES, (), has_reply_only=False)
        overlay = (
            _reason_if_fails("the kernel has no VXLAN", _create_tunnel)
            or load("the rules for NAT, numgen, fib or reject", overlay_rules.table("ip") + _INET_RULES)
            or load("rules for bridges, which need NF_TABLES_BRIDGE", isolation_rules)
        )
        mesh = (
            overlay
            or load("the mesh's load balancing", _balancing_script())
            or load("the egress hook of Linux 5.16", mesh_rules.egress(mesh_rules.EGRESS, _NODE, [IPV4], [_PEER]))
        )
        wireguard = _reason_if_fails("the kernel has no WireGuard", _create_wireguard_link)
        # Without a mesh there is nothing to forward.
        encrypted_mesh = "" if mesh or wireguard else load("`fwd`, which needs NFT_FWD_NETDEV", _encryption_script())
    return MissingSupport(overlay, mesh, wireguard, encrypted_mesh)


def _encryption_script() -> str:
    node = _NODE._replace(uses_wireguard=True)
    return mesh_rules.egress(mesh_rules.EGRESS.shadow, node, [IPV4], [_PEER], encrypted_peers=[_PEER])


def _balancing_script() -> str:
    slots = Slots(_NODE.number)
    for protocol in ("tcp", "tcp@127.0.0.1"):
        slots.put(Port(IPV4, protocol, 80), _PEER, 1)
    slots.script()
    return slots.table_script(mesh_rules.table_of(IPV4), IPV4, mesh_rules.chains(IPV4, _NODE))


def _reason_if_fails(reason: str, attempt: Callable[[], object]) -> str:
    try:
        attempt()
    except OSError:
        return reason
    except SwarmError as error:
        return f"{reason} ({error.message.splitlines()[0].rpartition('Error: ')[2]})"
    return ""


def _create_tunnel() -> None:
    with RtnetlinkSocket() as rtnl:
        vxlan = Vxlan(MESH_VNI, DEFAULT_DATA_PATH_PORT, _NODE.address)
        rtnl.execute([rtnetlink.new_vxlan(MESH, tunnel_hardware_address(_NODE.number), vxlan)])


def _create_wireguard_link() -> None:
    with RtnetlinkSocket() as rtnl:
        rtnl.execute([rtnetlink.new_link(ENCRYPTED_MESH, "wireguard")])
