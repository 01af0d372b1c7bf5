"""Choose the nodes that elect the holder of the floating address, and validate their reports (pure).

Every entry node of the routing mesh is sent the address, and reports whether it could hold it. Some of those that can
become the peers. The peers elect the holder by VRRP, without the managers.
"""

import zlib
from ipaddress import IPv4Interface
from typing import Final

from msgspec.structs import replace

from pyswarm.common.values.network_address import is_remote_host_address
from pyswarm.manager.core.dispatcher.networks.data_paths import printable_line
from pyswarm.manager.core.dispatcher.networks.mesh import is_entry
from pyswarm.manager.core.tasks.placement import is_drained, is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import FloatingAssignment, FloatingStatus

PEERS_MAX: Final = 8
"""The holder sends each advertisement to every peer, and each peer needs a priority of its own."""

_INTERFACES_MAX: Final = 32


def floating_assignments(snapshot: Snapshot) -> dict[str, FloatingAssignment]:
    """Return the assignments by node id; none if the cluster has no floating address."""
    cluster = snapshot.cluster
    if cluster is None or not (address := cluster.floating_address):
        return {}
    entries = [node for node in snapshot.nodes() if is_entry(node, cluster.spec)]
    if cluster.is_floating_address_paused:
        # Workers that outlived their managers keep the address. The nodes of a rehearsal must not claim it.
        entries = [node for node in entries if node.floating is not None]
    candidates = [
        (node, status)
        for node in entries
        if (status := node.floating) is not None and status.address == address and status.lan_address
    ]
    candidates.sort(key=lambda pair: (is_lost(pair[0]), not pair[1].is_holder, is_drained(pair[0]), pair[0].number))
    chosen = sorted(candidates[:PEERS_MAX], key=lambda pair: pair[0].number)
    peers = tuple(dict.fromkeys(status.lan_address for _, status in chosen))
    # Unicast keeps clusters on one LAN apart even if their router ids collide.
    inquiry = FloatingAssignment(address=address, router_id=1 + zlib.crc32(f"{cluster.id}/{address}".encode()) % 255)
    return dict.fromkeys((node.id for node in entries), inquiry) | {
        node.id: replace(inquiry, peers=peers, own_peer=status.lan_address, is_drained=is_drained(node))
        for node, status in chosen
    }


def sanitize_floating_status(status: FloatingStatus) -> FloatingStatus:
    """Return a node's report with bounded, printable texts. Other nodes send VRRP to its `lan_address`."""
    return replace(
        status,
        address=_ipv4_or_empty(status.address),
        lan_address=_ipv4_or_empty(status.lan_address),
        problem=printable_line(status.problem),
        remedy=printable_line(status.remedy),
        interfaces=status.interfaces if _are_interfaces(status.interfaces) else (),
    )


def _are_interfaces(texts: tuple[str, ...]) -> bool:
    try:
        return len(texts) <= _INTERFACES_MAX and all(str(IPv4Interface(text)) == text for text in texts)
    except ValueError:
        return False


def _ipv4_or_empty(text: str) -> str:
    return text if is_remote_host_address(text) else ""
