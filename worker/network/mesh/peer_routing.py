"""The mesh's rules on a rootless node, which recent kernels allow NAT but no other write to packet headers (pure).

rules.py picks a frame's peer by rewriting its hardware address. A rootless node routes to each peer instead: forwarded
packets by their path address, and replies by a mark that holds the entry node's number. That takes a routing table for
each peer (device.py), which is affordable only because such nodes form small labs.
"""

from collections.abc import Iterable
from ipaddress import ip_address

from pyswarm.proto.model.network_views import Peer
from pyswarm.worker.network.host.path_addresses import path_address
from pyswarm.worker.network.host.plan import IPV4, MESH, Family

_HALF_BITS = 16


def peer_mark(mesh_mark: int, number: int) -> int:
    """Return the mark of the replies for a peer. Its number is in the half that does not have the mesh's bit."""
    shift = 0 if mesh_mark >> _HALF_BITS else _HALF_BITS
    return mesh_mark | number << shift


def peer_mask(mesh_mark: int) -> int:
    return peer_mark(mesh_mark, (1 << _HALF_BITS) - 1)


def reply_rules(family: Family, peers: Iterable[Peer], *, number: int, mesh_mark: int) -> list[str]:
    """Return the rules by which the node `number` marks its replies to the connections that peers have forwarded."""
    ip, other_bits = family.nft_name, ~peer_mask(mesh_mark) & 0xFFFFFFFF
    return [
        f"ct direction reply ct original {ip} daddr {path_address(family, entry=peer.number, node=number)} "
        f"meta mark set meta mark & {other_bits:#x} | {peer_mark(mesh_mark, peer.number):#x}"
        for peer in peers
    ]


def source_rules(family: Family, peers: Iterable[Peer], *, number: int, source: str) -> list[str]:
    """Return the rules that SNAT a connection which is forwarded to the very node that it came from.

    That node would deliver the replies locally. Its task therefore sees `source` as the client.
    """
    ip = family.nft_name
    return [
        f'oifname "{MESH}" {ip} saddr {ip_address(peer.address)} '
        f"{ip} daddr {path_address(family, entry=number, node=peer.number)} snat to {source}"
        for peer in peers
        if (":" not in peer.address) == (family == IPV4)
    ]
