"""The rules that keep containers on the bridge apart, and those that let some begin nothing (pure).

A container that is apart talks to its gateway alone, under its own addresses, and nobody but the gateway talks to it.
Frames are judged as they enter the bridge, before any address is translated: a connection to a published port is one
with the gateway at both ends, whether the kernel then bridges it (`bridge-nf-call-iptables`) or routes it. A bridge's
own `isolated` would keep them apart from each other only, not from containers without networks.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from pyswarm.proto.errors import InvalidArgument
from pyswarm.worker.network.ipam import address6_of
from pyswarm.worker.network.plan import BRIDGE, HOST_LINK_PREFIX, hardware_address_of
from pyswarm.worker.network.scripts import Table, elements

FRAMES = Table("bridge", "pyswarm_fence")
PACKETS = Table("inet", "pyswarm_fence")
TABLES = (FRAMES, PACKETS)

_LINK_NAME = re.compile(r"[A-Za-z0-9_.-]+")

_CHAINS = {
    FRAMES.family: f"""\
  set links {{ type ifname; }}
  set hardware {{ type ether_addr; }}
  set own_hardware {{ type ifname . ether_addr; }}
  set own {{ type ifname . ipv4_addr; }}
  set own6 {{ type ifname . ipv6_addr; }}
  chain to_gateway {{
    iifname . ether saddr != @own_hardware drop
    meta pkttype other drop
    iifname . ip saddr @own accept
    iifname . arp saddr ip @own accept
    iifname . ip6 saddr @own6 accept
    ip6 saddr fe80::/10 icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept
    drop
  }}
  chain prerouting {{
    type filter hook prerouting priority filter; policy accept;
    iifname @links goto to_gateway
    iifname "{HOST_LINK_PREFIX}*" ether daddr @hardware drop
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
  chain forward {{
    type filter hook forward priority filter; policy accept;
    iifname != "{BRIDGE}" accept
    ip saddr @answering jump refuse
    ip6 saddr @answering6 jump refuse
    oifname != "{BRIDGE}" accept
    ct status dnat accept
    ip saddr @apart drop
    ip daddr @apart drop
    ip6 saddr @apart6 drop
    ip6 daddr @apart6 drop
  }}
  chain input {{
    type filter hook input priority filter; policy accept;
    iifname "{BRIDGE}" ip saddr @answering jump refuse
    iifname "{BRIDGE}" ip6 saddr @answering6 jump refuse
  }}
""",
}


class Fenced(NamedTuple):
    """One container: the host's end of its wire, and its address."""

    link: str
    address: str
    may_call_out: bool


def checked(fenced: Fenced) -> Fenced:
    """Raises InvalidArgument for a link's name that would be more than a name in a script."""
    if not _LINK_NAME.fullmatch(fenced.link):
        raise InvalidArgument(
            f"a container's link cannot be called {fenced.link!r}", remedy="Give it an id of letters and digits."
        )
    return fenced


def whole(table: Table, containers: Iterable[Fenced]) -> str:
    """Return a script that makes one of the tables."""
    return f"table {table} {{\n{_CHAINS[table.family]}}}\n" + "".join(_lines("add", table, c) for c in containers)


def change(*, gone: Fenced | None, come: Fenced | None) -> str:
    """Return a script that takes one container out of the tables and puts one in."""
    steps = (("delete", gone), ("add", come))
    return "".join(_lines(verb, table, fenced) for verb, fenced in steps if fenced is not None for table in TABLES)


def _lines(verb: str, table: Table, fenced: Fenced) -> str:
    link, address, address6 = f'"{fenced.link}"', fenced.address, address6_of(fenced.address)
    if table.family == FRAMES.family:
        hardware = hardware_address_of(address)
        own = {"own_hardware": hardware, "own": address, "own6": address6}
        sets = {"links": link, "hardware": hardware} | {name: f"{link} . {value}" for name, value in own.items()}
    else:
        sets = {"apart": address, "apart6": address6}
        sets |= {} if fenced.may_call_out else {"answering": address, "answering6": address6}
    return "".join(elements(verb, table, name, [element]) for name, element in sets.items())
