"""Isolation rules on the bridge (pure): keep containers apart, and block outbound connections of internal ones.

An isolated container talks only to its gateway, from its own addresses, and only the gateway talks to it. Frames are
filtered as they enter the bridge, before any NAT: a connection to a published port has the gateway at both ends,
whether the kernel then bridges it (`bridge-nf-call-iptables`) or routes it. The bridge's own `isolated` flag would
separate such containers only from each other, not from containers without networks. No other container may use an
isolated container's addresses, or receive its traffic by claiming them. Containers on internal networks stay closed to
other machines even where `allow-direct-routing` opens all others.
"""

import re
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from pyswarm.proto.errors import InvalidArgument
from pyswarm.worker.kernel import nftnetlink
from pyswarm.worker.kernel.scripts import Table, elements
from pyswarm.worker.network.host.ipam import address6_of
from pyswarm.worker.network.host.plan import BRIDGE, HOST_LINK_PREFIX, hardware_address_of

_NAME = "pyswarm_fence"

FRAMES = Table("bridge", _NAME)
PACKETS = Table("inet", _NAME)
TABLES = (FRAMES, PACKETS)

_LINK_NAME = re.compile(r"[A-Za-z0-9_.-]+")
_LINK_NAME_BYTES = 16

_CHAINS = {
    FRAMES.family: f"""\
  set links {{ type ifname; }}
  set hardware {{ type ether_addr; }}
  set own_hardware {{ type ifname . ether_addr; }}
  set own {{ type ifname . ipv4_addr; }}
  set own6 {{ type ifname . ipv6_addr; }}
  set addresses {{ type ipv4_addr; }}
  set addresses6 {{ type ipv6_addr; }}
  chain to_gateway {{
    iifname . ether saddr != @own_hardware drop
    meta pkttype other drop
    iifname . ip saddr @own accept
    iifname . arp saddr ip @own accept
    iifname . ip6 saddr @own6 accept
    ip6 saddr fe80::/10 icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept
    drop
  }}
  chain of_others {{
    ether daddr @hardware drop
    ether saddr @hardware drop
    arp saddr ip @addresses drop
    ip saddr @addresses drop
    ip6 saddr @addresses6 drop
  }}
  chain prerouting {{
    type filter hook prerouting priority filter; policy accept;
    iifname @links goto to_gateway
    iifname "{HOST_LINK_PREFIX}*" goto of_others
  }}
  chain postrouting {{
    type filter hook postrouting priority filter; policy accept;
    oifname "{HOST_LINK_PREFIX}*" ip daddr @addresses oifname . ip daddr != @own drop
    oifname "{HOST_LINK_PREFIX}*" ip6 daddr @addresses6 oifname . ip6 daddr != @own6 drop
  }}
  chain forward {{
    type filter hook forward priority filter; policy accept;
    meta pkttype {{ broadcast, multicast }} iifname @links drop
    meta pkttype {{ broadcast, multicast }} oifname @links drop
  }}
""",
    PACKETS.family: f"""\
  set apart {{ type ipv4_addr; }}
  set apart6 {{ type ipv6_addr; }}
  set answering {{ type ipv4_addr; }}
  set answering6 {{ type ipv6_addr; }}
  chain refuse {{
    ct state new reject with icmpx admin-prohibited
    ct state invalid drop
  }}
  chain from_outside {{
    ct status snat,dnat accept
    ip daddr @answering oifname "{BRIDGE}" drop
    ip6 daddr @answering6 oifname "{BRIDGE}" drop
  }}
  chain forward {{
    type filter hook forward priority filter; policy accept;
    iifname != "{BRIDGE}" goto from_outside
    ip saddr @answering jump refuse
    ip6 saddr @answering6 jump refuse
    oifname != "{BRIDGE}" accept
    ct status dnat accept
    ip saddr @apart drop
    ip daddr @apart drop
    ip6 saddr @apart6 drop
    ip6 daddr @apart6 drop
  }}
""",
}

_INPUT = f"""\
  chain input {{
    type filter hook input priority filter; policy accept;
    iifname != "{BRIDGE}" accept
    ip saddr @answering jump refuse
    ip6 saddr @answering6 jump refuse
  }}
"""
"""This chain is optional: it slows down every packet to the host, including tunnel packets, and few nodes need it."""


class IsolatedContainer(NamedTuple):
    """One container: the host end of its veth pair, and its address."""

    link: str
    address: str
    allows_egress: bool
    hardware_address: str = ""


def validate(container: IsolatedContainer) -> IsolatedContainer:
    """Raises InvalidArgument for a link name that is unsafe in an nftables script."""
    if not _LINK_NAME.fullmatch(container.link):
        raise InvalidArgument(
            f"invalid interface name {container.link!r}", remedy="Use a container ID of letters and digits."
        )
    return container


def table_script(table: Table, containers: Iterable[IsolatedContainer], *, has_reply_only: bool) -> str:
    """Return a script that creates one of the tables. Set `has_reply_only` if any container has no egress."""
    members: dict[str, list[str]] = {}
    for container in containers:
        for name, parts in _elements(container)[table.family].items():
            members.setdefault(name, []).append(" . ".join(part.text for part in parts))
    lines = (elements("add", table, name, values) for name, values in members.items())
    chains = _CHAINS[table.family] + (_INPUT if has_reply_only and table == PACKETS else "")
    return f"table {table} {{\n{chains}}}\n" + "".join(lines)


def change(*, removed: IsolatedContainer | None, added: IsolatedContainer | None) -> bytes:
    """Return a transaction that removes one container from the tables and adds another."""
    return nftnetlink.transaction(
        nftnetlink.element(Table(family, _NAME), name, [part.packed for part in parts], is_removed=is_removed)
        for container, is_removed in ((removed, True), (added, False))
        if container is not None
        for family, sets in _elements(container).items()
        for name, parts in sets.items()
    )


class _Value(NamedTuple):
    """A value as script text, and in the kernel's binary form."""

    text: str
    packed: bytes


def _elements(container: IsolatedContainer) -> dict[str, dict[str, tuple[_Value, ...]]]:
    """Return a container's element in each set, by the family of the table."""
    ipv4, ipv6 = IPv4Address(container.address), address6_of(container.address)
    mac = container.hardware_address or hardware_address_of(container.address)
    link = _Value(f'"{container.link}"', container.link.encode().ljust(_LINK_NAME_BYTES, b"\0"))
    hardware = _Value(mac, bytes.fromhex(mac.replace(":", "")))
    address, address6 = _Value(container.address, ipv4.packed), _Value(ipv6, IPv6Address(ipv6).packed)
    kinds = ("apart",) if container.allows_egress else ("apart", "answering")
    return {
        FRAMES.family: {
            "links": (link,),
            "hardware": (hardware,),
            "addresses": (address,),
            "addresses6": (address6,),
            "own_hardware": (link, hardware),
            "own": (link, address),
            "own6": (link, address6),
        },
        PACKETS.family: {name: (ip,) for kind in kinds for name, ip in ((kind, address), (f"{kind}6", address6))},
    }
