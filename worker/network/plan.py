"""Decide the packet filter's rules for the ports that local tasks publish, and what has outlived them (pure).

The whole table is rendered anew each time and replaced in one transaction, so it can be read, compared and tested as
text, and a restarted worker needs to know nothing of what was there.
"""

from collections.abc import Collection, Iterable
from ipaddress import IPv4Address, IPv4Network, collapse_addresses

from msgspec import Struct

from pyswarm.worker.network.conversation import Conversation
from pyswarm.worker.network.ipam import gateway_of

TABLE = "pyswarm"
BRIDGE = "pyswarm0"


class Published(Struct, frozen=True, order=True):
    """One published port of one running task."""

    protocol: str
    published_port: int
    address: str
    target_port: int


def is_astray(
    conversation: Conversation,
    published: Collection[Published],
    subnets: Collection[IPv4Network],
    own_addresses: Collection[str],
) -> bool:
    """Whether packets of a conversation go to a task that is gone, or to the machine itself although tasks wait.

    The latter is how those go on who kept sending while no task had the port.
    """
    tasks = {
        (port.address, port.target_port)
        for port in published
        if port.protocol == "udp" and port.published_port == conversation.port
    }
    if conversation.was_dealt:
        partner = (conversation.partner_address, conversation.partner_port)
        address = IPv4Address(conversation.partner_address)
        return partner not in tasks and any(address in subnet for subnet in subnets)
    return bool(tasks) and conversation.address in own_addresses


def ruleset(subnets: Collection[IPv4Network], published: Iterable[Published], *, resolver: str = "") -> str:
    """Return an nft script that replaces the node's table: masquerading, and each port dealt out to its local tasks.

    Containers' links take 1,500 bytes at a time, the machine's uplink may take less. What a container sends is cut down
    by the kernel's word; what it is sent would depend on such a word from far away, which many networks lose. So its
    peers are told the uplink's measure as a connection begins.

    The machine routes its loopback's addresses to the bridge, so that it reaches published ports there. The kernel then
    takes packets for them from the bridge, too: what listens on the loopback alone must not hear containers. But for
    the machine's `resolver`, where that is there: containers ask it at the bridge's own address, and their questions
    come from the loopback, as many a resolver wants them to.
    """
    backends: dict[tuple[str, int], list[Published]] = {}
    for port in sorted(published):
        backends.setdefault((port.protocol, port.published_port), []).append(port)
    inside = f"{{ {', '.join(map(str, collapse_addresses(subnets)))} }}"
    deal = "\n".join(f"    {_deal(key, backends[key])}" for key in sorted(backends))
    return f"""\
add table ip {TABLE}
delete table ip {TABLE}
table ip {TABLE} {{
  chain loopback {{
    type filter hook prerouting priority raw; policy accept;
    iifname "{BRIDGE}" ip daddr 127.0.0.0/8 drop
  }}
  chain forward {{
    type filter hook forward priority mangle; policy accept;
    iifname "{BRIDGE}" oifname != "{BRIDGE}" tcp flags syn tcp option maxseg size set rt mtu
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat; policy accept;
{_ask(resolver, subnets) if resolver else ""}{deal}
  }}
  chain input {{
    type nat hook input priority 100; policy accept;
    iifname "{BRIDGE}" ip daddr 127.0.0.0/8 ct status dnat snat ip to 127.0.0.1
  }}
  chain output {{
    type nat hook output priority -100; policy accept;
{deal}
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    ip saddr {inside} oifname != "{BRIDGE}" masquerade
    oifname "{BRIDGE}" ct status dnat fib saddr type local masquerade
    oifname "{BRIDGE}" ip saddr {inside} ct status dnat masquerade
  }}
}}
"""


def _ask(resolver: str, subnets: Iterable[IPv4Network]) -> str:
    """The rule that leads containers' questions for names to the machine's own resolver."""
    gateways = ", ".join(sorted(map(gateway_of, subnets)))
    return f"""\
    iifname "{BRIDGE}" ip daddr {{ {gateways} }} meta l4proto {{ tcp, udp }} th dport 53 dnat ip to {resolver}
"""


def _deal(key: tuple[str, int], backends: list[Published]) -> str:
    """The rule for one port: to its only task, or round robin over several."""
    protocol, port = key
    match = f"fib daddr type local {protocol} dport {port} dnat ip to "
    if len(backends) == 1:
        return f"{match}{backends[0].address}:{backends[0].target_port}"
    entries = ", ".join(f"{i} : {b.address} . {b.target_port}" for i, b in enumerate(backends))
    return f"{match}numgen inc mod {len(backends)} map {{ {entries} }}"


def host_link(task_id: str) -> str:
    """Return the name of the host's end of a task's wire: at most 15 characters, and telling whose it is."""
    return f"psw{task_id[:12]}"


def hardware_address_of(address: str) -> str:
    """Return the hardware address that belongs to an IPv4 address on the bridge: locally administered, always the same.

    Whoever takes over an address answers under the same hardware address, so that no neighbour's memory of the former
    owner is wrong.
    """
    return "02:42:" + ":".join(f"{int(part):02x}" for part in address.split("."))
