"""Link names on the host side of a node's network, and the static nftables chains of its bridge (pure).

Per-task state is kept in maps and sets: see ports.py for published ports, and isolation.py for isolated
containers. The mesh has its own tables.
"""

from collections.abc import Collection, Iterable
from ipaddress import IPv4Network, collapse_addresses
from typing import NamedTuple

from pyswarm.worker.kernel.scripts import Table
from pyswarm.worker.network.host.ipam import CLIENTS6, SUBNET6, gateway_of

TABLE = "pyswarm"
BRIDGE = "pyswarm0"
MESH = "pswmesh"
ENCRYPTED_MESH = "pswmeshwg"
SYNC_TUNNEL = "pswsync"
HOST_LINK_PREFIX = "psw"


LOCAL_BRIDGES_TABLE = Table("inet", "pyswarm_bridges")
LOCAL_BRIDGE_GROUP = 0x70737701
"""The device group of local networks' bridges, by which rules match all of them whatever their names."""

HAIRPIN_PRIORITY = 0x70737700
"""Marks packets from a local bridge to a published port. The packet mark would route them into the mesh."""


class Family(NamedTuple):
    """An IP version: its nft keyword and address type, and the nft match for addresses that have published ports."""

    nft_name: str
    address_type: str
    local_address_match: str


IPV4 = Family("ip", "ipv4_addr", "fib daddr type local")
IPV6 = Family("ip6", "ipv6_addr", "ip6 daddr != { ::1, fe80::/10 } fib daddr type local")
"""The kernel does not route ::1 or link-local addresses to another link, so such connections are refused."""

FAMILIES = (IPV4, IPV6)

ACCESS_TABLE_NAME = "pyswarm_own"
ACCESS_TABLES = tuple(Table(family.nft_name, ACCESS_TABLE_NAME) for family in FAMILIES)
"""For the published ports of standalone containers (standalone/access_rules.py)."""

FROM_OTHER_LOOPBACK = "ip saddr & 240.0.63.255 == 240.0.0.0"
"""Matches the source that the mesh gives to a client of a loopback port: a path address without a target node."""

PROXIES, TRANSLATED = "proxies", "translated"
"""Sets of the addresses of tasks with open ports: the proxy's tasks, and those behind NAT64 (nat64.py)."""

HOST_PORTS = "host_ports"
"""The set of published ports that a host process keeps on this node's IPv6 addresses."""


def chains(family: Family, subnets: Collection[IPv4Network], *, resolver: str = "", node_address: str = "") -> str:
    """Return the chains of the node's table. They masquerade, and jump to the published ports' DNAT chain, `deal`.

    Containers' links have an MTU of 1,500, and the host's uplink may have less. Outgoing packets shrink through the
    local kernel's ICMP errors; incoming ones would depend on ICMP from far away, which many networks drop. So the MSS
    is clamped to the uplink's MTU when a connection opens.

    A client on this machine keeps its address if another node forwarded it here. It also does if it calls the proxy,
    or else gets `node_address` as it would from the mesh: an allow list must not depend on which replica answers.
    """
    ip, is_ipv4 = family.nft_name, family == IPV4
    bridge_subnets = f"{{ {', '.join(map(str, collapse_addresses(subnets)))} }}" if is_ipv4 else SUBNET6
    loopback_ports = _LOOPBACK_PORTS if is_ipv4 else dict.fromkeys(_LOOPBACK_PORTS, "")
    is_published = family.local_address_match + ("" if is_ipv4 else f" meta l4proto . th dport != @{HOST_PORTS}")
    if not is_ipv4:
        sources = [f"ip6 daddr @{TRANSLATED} snat to {CLIENTS6[1]}-{CLIENTS6[-2]} persistent"]
    elif node_address and ":" not in node_address:
        clients = ("ip saddr 127.0.0.0/8", f"ip saddr {bridge_subnets}", f"iifgroup {LOCAL_BRIDGE_GROUP}")
        sources = [f"ip daddr @{PROXIES} {client} snat to {node_address}" for client in clients]
    else:
        sources = []
    source_rules = "".join(f'    oifname "{BRIDGE}" ct status dnat {rule}\n' for rule in sources)
    # An empty chain would count as damage at every check (`dumps.RuleCounts`).
    sources_chain = f"  chain sources {{ type nat hook postrouting priority 99; policy accept;\n{source_rules}  }}\n"
    return f"""\
  set {PROXIES} {{ type {family.address_type}; }}
{"" if is_ipv4 else _IPV6_SETS}\
{_LOOPBACK if is_ipv4 else ""}\
  chain forward {{
    type filter hook forward priority mangle; policy accept;
    iifname "{BRIDGE}" oifname != "{BRIDGE}" tcp flags syn tcp option maxseg size set rt mtu
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat; policy accept;
{_dns_redirect_rule(resolver, subnets) if resolver and is_ipv4 else ""}\
{loopback_ports["prerouting"]}\
    {is_published} goto deal
    iifname "{MESH}" goto deal
  }}
  chain output {{
    type nat hook output priority -100; policy accept;
{loopback_ports["output"]}\
    {is_published} goto deal
  }}
{sources_chain if sources else ""}\
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    {ip} saddr {bridge_subnets} oifname != "{BRIDGE}" masquerade
    oifname "{BRIDGE}" {ip} saddr {bridge_subnets} ct status dnat masquerade
{loopback_ports["postrouting"]}\
    iifname "{MESH}" accept
    {ip} daddr @{PROXIES} {"ip saddr != 127.0.0.0/8 " if is_ipv4 else ""}accept
    oifname "{BRIDGE}" ct status dnat fib saddr type local masquerade
  }}
"""


_IPV6_SETS = f"""\
  set {TRANSLATED} {{ type ipv6_addr; }}
  set {HOST_PORTS} {{ type inet_proto . inet_service; }}
"""

_LOOPBACK_PORTS = {
    "output": "    ip daddr . meta l4proto . th dport vmap @loopback_ports\n",
    "prerouting": f'    iifname "{MESH}" {FROM_OTHER_LOOPBACK} meta l4proto . th dport vmap @loopback_from_peers\n',
    "postrouting": f'    oifname "{BRIDGE}" {FROM_OTHER_LOOPBACK} ct status dnat masquerade\n',
}
"""The rules for ports on a loopback address, by chain. Only the node's own processes pass the output hook, whereas a
neighbour can send a packet to 127.0.0.1 too. The source tells the other nodes' processes from a client that an entry
node forwards because it still believes the port to be public.
"""

_LOOPBACK = f"""\
  chain loopback {{
    type filter hook prerouting priority raw; policy accept;
    ip daddr 127.0.0.0/8 iifname "{BRIDGE}" drop
    ip saddr 127.0.0.0/8 iifname "{BRIDGE}" drop
  }}
  chain input {{
    type nat hook input priority 100; policy accept;
    iifname "{BRIDGE}" ip daddr 127.0.0.0/8 ct status dnat snat ip to 127.0.0.1
  }}
"""
"""The host routes loopback addresses to the bridge, so that it reaches published ports there. The kernel then also
accepts packets to and from them on the bridge, but a service that listens only on loopback, or trusts it, must not be
reachable by containers. The exception is the host's resolver, if it is on loopback: containers query it at the bridge's
address, and their queries get a loopback source, as many resolvers require.
"""


def _dns_redirect_rule(resolver: str, subnets: Iterable[IPv4Network]) -> str:
    """Return the rule that redirects containers' DNS queries to the host's resolver."""
    gateways = ", ".join(sorted(map(gateway_of, subnets)))
    return f"""\
    iifname "{BRIDGE}" ip daddr {{ {gateways} }} meta l4proto {{ tcp, udp }} th dport 53 dnat ip to {resolver}
"""


def host_link(task_id: str) -> str:
    """Return the name of the host end of a task's veth pair: at most 15 characters, identifying the task."""
    return f"{HOST_LINK_PREFIX}{task_id[:12]}"


def hardware_address_of(address: str) -> str:
    """Return the hardware address for an IPv4 address on the bridge: locally administered and deterministic.

    A container that reuses an address has the same hardware address, so no neighbour's ARP cache becomes wrong.
    """
    return "02:42:" + ":".join(f"{int(part):02x}" for part in address.split("."))
