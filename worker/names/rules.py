"""The packet filter's rules that lead a container's questions to `pyswarm-names`, and its answers back (pure)."""

from collections.abc import Sequence
from ipaddress import IPv4Address
from typing import Final

from pyswarm.proto.codec.name_servers import OWN_RESOLVER
from pyswarm.worker.network.data_path import NAME_SERVER

TABLE: Final = "pyswarm_names"
REMOVAL: Final = f"add table ip {TABLE}\ndelete table ip {TABLE}\n"

PACKETS_A_SECOND = 50_000
"""More than anybody sends who awaits answers, and few enough to leave the server time to notice (crowd.py)."""


def rewriting(address: IPv4Address, redirects: Sequence[IPv4Address] = ()) -> str:
    """Return the table of a container that asks at 127.0.0.11, and is known to the server by `address`.

    Addresses are exchanged in each packet, and nothing is tracked: two questions from one port cannot race for an
    entry. An answer gets the loopback's addresses after it was routed, so the kernel goes on refusing those from
    outside. Pieces of a datagram but the first have no ports.

    One that began without a network still asks the servers that it was given then, the `redirects`. The answer has to
    come from the one that was asked, which only connection tracking remembers.
    """
    there = f"ip saddr set {address} ip daddr set {NAME_SERVER} notrack"
    back = f"ip saddr set {OWN_RESOLVER} ip daddr set 127.0.0.1"
    return f"""\
table ip {TABLE} {{
  chain questions {{
    type route hook output priority raw;
    ip daddr {OWN_RESOLVER} udp dport 53 {there}
    ip daddr {OWN_RESOLVER} tcp dport 53 {there}
  }}
  chain answers {{
    type filter hook input priority raw;
    {"ct status dnat accept" if redirects else ""}
    ip saddr {NAME_SERVER} ip frag-off & 0x1fff != 0 {back}
    ip saddr {NAME_SERVER} udp sport 53 {back}
    ip saddr {NAME_SERVER} tcp sport 53 {back}
  }}
{_redirecting(address, redirects) if redirects else _UNTRACKED}}}
"""


_UNTRACKED = f"""\
  chain untracked {{
    type filter hook prerouting priority raw;
    ip saddr {NAME_SERVER} notrack
  }}
"""
"""For containers that have rules of their own: nothing is tracked in the others anyway."""


def _redirecting(address: IPv4Address, servers: Sequence[IPv4Address]) -> str:
    asked = ", ".join(str(server) for server in sorted(set(servers)))
    return f"""\
  chain redirected {{
    type nat hook output priority -100;
    ip daddr {{ {asked} }} meta l4proto {{ tcp, udp }} th dport 53 dnat to {NAME_SERVER}
  }}
  chain known {{
    type nat hook postrouting priority srcnat;
    ip daddr {NAME_SERVER} snat to {address}
  }}
"""


def limiting() -> str:
    """Return the table of the overlay namespace that keeps one container from filling the server's socket."""
    limit = f"limit rate over {PACKETS_A_SECOND}/second burst 2000 packets"
    return f"""\
table ip {TABLE} {{
  set askers {{ type ipv4_addr; flags dynamic, timeout; timeout 1m; size 65535; }}
  chain floods {{
    type filter hook input priority raw;
    ip daddr {NAME_SERVER} udp dport 53 update @askers {{ ip saddr {limit} }} drop
  }}
}}
"""
