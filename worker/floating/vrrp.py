"""keepalived's configuration, and the VRRP advertisements that it sends (no I/O).

The configuration uses only keywords that keepalived 2.2.7 (Debian 12) and 2.3.3 (Debian 13) both have.
"""

from ipaddress import IPv4Address
from typing import Final, NamedTuple

from pyswarm.common.node.addresses import FLOATING_LABEL
from pyswarm.worker.floating.files import PeerSettings

PROTOCOL: Final = 112

ADVERT_SECONDS: Final = 0.75
"""A backup takes over after three missed advertisements plus a delay that depends on its priority: 2.4 to 3 s."""

LEASE_SECONDS: Final = 2
"""The lifetime of the address after each advertisement. It ends before a backup takes over."""

_PRIORITY_FIRST, _PRIORITY_STEP = 205, 15
_LAST_RESORT_FIRST, _LAST_RESORT_STEP = 50, 5
"""Each peer has a different priority, so that two backups do not take over simultaneously."""


class Advert(NamedTuple):
    source: str
    router_id: int
    priority: int


def parse_advert(packet: bytes) -> Advert | None:
    """Parse an IPv4 packet of the VRRP protocol. Return None unless it is an advertisement of version 3."""
    payload = packet[(packet[0] & 0x0F) * 4 :]
    if len(payload) < 8 or payload[0] != 0x31:
        return None
    return Advert(str(IPv4Address(packet[12:16])), payload[1], payload[2])


def keepalived_config(settings: PeerSettings, *, link_name: str, holder_priority: int | None) -> str:
    """Return the configuration. `holder_priority` is that of another node that currently advertises, if any.

    A node preempts only a holder of last resort, so the address does not move when a node returns or joins.

    The floating address itself is listed as a peer. The holder therefore delivers each advertisement to itself too,
    which is how `pyswarm-floating` knows that keepalived works. It also keeps a single node from using multicast.
    """
    assignment = settings.assignment
    rank = assignment.peers.index(assignment.own_peer)
    if settings.is_last_resort:
        priority = _LAST_RESORT_FIRST - rank * _LAST_RESORT_STEP
    else:
        priority = _PRIORITY_FIRST - rank * _PRIORITY_STEP
    preempts = not settings.is_last_resort and holder_priority is not None and 0 < holder_priority <= _LAST_RESORT_FIRST
    # Parsed again, because other nodes reported these texts and keepalived runs as root.
    address, own_peer = IPv4Address(assignment.address), IPv4Address(assignment.own_peer)
    peers = [IPv4Address(peer) for peer in assignment.peers if peer != assignment.own_peer]
    lines = [
        "global_defs {",
        "  router_id pyswarm",
        "  vrrp_version 3",
        "  vrrp_higher_prio_send_advert true",
        "  vrrp_garp_master_delay 1",
        "  vrrp_garp_master_refresh 30",
        "  max_auto_priority -1",
        "}",
        "vrrp_instance floating {",
        "  state BACKUP",
        *([] if preempts else ["  nopreempt"]),
        f"  interface {link_name}",
        f"  virtual_router_id {assignment.router_id}",
        f"  priority {priority}",
        f"  advert_int {ADVERT_SECONDS}",
        f"  unicast_src_ip {own_peer}",
        "  unicast_peer {",
        *(f"    {peer}" for peer in (*peers, address)),
        "  }",
        "  virtual_ipaddress {",
        f"    {address}/32 label {FLOATING_LABEL}",
        "  }",
        "}",
    ]
    return "\n".join(lines) + "\n"
