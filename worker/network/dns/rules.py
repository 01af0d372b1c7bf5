"""nftables rules for DNS (pure). Most containers need none, since they have a route to the server."""

from collections.abc import Sequence
from ipaddress import IPv4Address
from typing import Final

from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS

TABLE: Final = "pyswarm_names"
DELETE_TABLE: Final = f"add table ip {TABLE}\ndelete table ip {TABLE}\n"

PACKETS_PER_SECOND = 50_000
"""More than a well-behaved client sends, but few enough for the server to react (flood_filter.py)."""


def redirect_table(address: IPv4Address, servers: Sequence[IPv4Address]) -> str:
    """Return a table that redirects queries for `servers` to our server, for a container that began with no network.

    The answer must appear to come from the queried server, which only connection tracking remembers.
    """
    queried = ", ".join(map(str, sorted(set(servers))))
    return f"""\
{DELETE_TABLE}table ip {TABLE} {{
  chain redirected {{
    type nat hook output priority -100;
    ip daddr {{ {queried} }} meta l4proto {{ tcp, udp }} th dport 53 dnat to {EMBEDDED_DNS_ADDRESS}
  }}
  chain known {{
    type nat hook postrouting priority srcnat;
    ct status dnat ip daddr {EMBEDDED_DNS_ADDRESS} snat to {address}
  }}
}}
"""


def rate_limit_table() -> str:
    """Return the table of the overlay namespace that keeps one container from filling the server's socket at once."""
    limit = f"limit rate over {PACKETS_PER_SECOND}/second burst 2000 packets"
    return f"""\
{DELETE_TABLE}table ip {TABLE} {{
  set askers {{ type ipv4_addr; flags dynamic, timeout; timeout 1m; size 65535; }}
  chain floods {{
    type filter hook input priority raw;
    ip daddr {EMBEDDED_DNS_ADDRESS} udp dport 53 update @askers {{ ip saddr {limit} }} drop
  }}
}}
"""
