"""The nftables chains of the overlay namespace (pure). They are static: only elements of sets and maps change.

They isolate networks, admit tunnel and DNS traffic, and send new connections to virtual IPs into the load-balancing
chains of balancing.py. The chains and their hooks are: `arriving` (prerouting), `dealing` (DNAT), `passing` (forward),
`returning` (SNAT), `entering` (input) and `leaving` (output). `nowhere` rejects packets for unassigned addresses.
"""

from typing import NamedTuple

from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.worker.network.model import handshakes
from pyswarm.worker.network.overlay.balancing import balancing_chains
from pyswarm.worker.network.overlay.elements import (
    BACKENDS,
    ENCRYPTED,
    HAIRPIN,
    LOCAL_ENDPOINTS,
    PLAIN,
    SAME_SUBNET,
    TABLE,
    VIPS,
)
from pyswarm.worker.network.overlay.layout import (
    ENCRYPTED_TUNNEL,
    ENCRYPTION_DEVICE,
    PLAIN_TUNNEL,
    SINK_LINK,
    VETH_PREFIX,
)

BALANCED_MARK = 1
"""The conntrack mark of flows through a virtual IP, other than TCP. It lets the kernel filter a dump for them."""


class _Family(NamedTuple):
    address_type: str
    echo: str
    unreachable: str
    prohibited: str


_FAMILIES = {
    "ip": _Family("ipv4_addr", "icmp type echo-request", "icmp type host-unreachable", "icmp type admin-prohibited"),
    "ip6": _Family(
        "ipv6_addr", "icmpv6 type echo-request", "icmpv6 type addr-unreachable", "icmpv6 type admin-prohibited"
    ),
}


def table(family: str) -> str:
    """Return the table of "ip" or "ip6", without elements."""
    kind = _FAMILIES[family].address_type
    blocks = {
        f"map {VIPS}": [f"type {kind} : verdict"],
        f"map {BACKENDS}": [f"type {kind} . mark : {kind}"],
        f"map {HAIRPIN}": [f"type {kind} . {kind} : {kind}"],
        f"set {LOCAL_ENDPOINTS}": [f"type {kind}"],
        **{f"set {name}": [f"type {kind} . {kind}", "flags interval"] for name in (SAME_SUBNET, PLAIN, ENCRYPTED)},
        **{f"set {name}": [handshakes.set_definition(kind)] for name in (handshakes.ASKED, handshakes.ANSWERED)},
        **{f"chain {name}": lines for name, lines in balancing_chains(family).items()},
        **{f"chain {name}": lines for name, lines in _base_chains(family).items()},
    }
    body = "".join(
        f"\t{header} {{\n" + "".join(f"\t\t{line}\n" for line in lines) + "\t}\n" for header, lines in blocks.items()
    )
    return f"table {family} {TABLE} {{\n{body}}}\n"


def _base_chains(ip: str) -> dict[str, list[str]]:
    family, pair, veths = _FAMILIES[ip], f"{ip} saddr . {ip} daddr", f'iifname "{VETH_PREFIX}*"'
    reset = "meta l4proto tcp reject with tcp reset"
    drop_foreign = f'iifname "{PLAIN_TUNNEL}" {pair} != @{PLAIN} drop'
    # The IPv6 equivalent of IPv4's `rp_filter`.
    valid_source = f"ip daddr != {EMBEDDED_DNS_ADDRESS}" if ip == "ip" else "fib saddr . iif oif exists"
    chains = {
        "arriving": [
            "type filter hook prerouting priority -300; policy accept;",
            # Every rule adds latency, so packets from containers pass only one rule, and packets to containers three.
            f"{veths} {valid_source} accept",
            handshakes.answered_rule(ip),
            # Their source is checked in the forward chain, unless they belong to an accepted connection.
            f'iifname "{PLAIN_TUNNEL}" {ip} daddr @{LOCAL_ENDPOINTS} accept',
            drop_foreign,
            f'iifname "{ENCRYPTED_TUNNEL}" {pair} != @{ENCRYPTED} drop',
        ],
        "nowhere": [drop_foreign, reset, f"reject with {family.unreachable}"],
        "dealing": [
            "type nat hook prerouting priority -100; policy accept;",
            # The sending node has chosen the task, which must answer even if it has just stopped serving.
            f'iifname != "{PLAIN_TUNNEL}" iifname != "{ENCRYPTED_TUNNEL}" {ip} daddr vmap @{VIPS}',
        ],
        "passing": [
            "type filter hook forward priority 0; policy drop;",
            # This precedes the rule that accepts established connections, because their peer may be gone.
            f'oifname "{SINK_LINK}" goto nowhere',
            # Do not accept related packets: an ICMP error about a connection must also come from the same network.
            "ct state established accept",
            # Otherwise the host would route the tunnel's outer packet by the mark that holds the drawn slot.
            "meta mark set 0",
            f"ct state new ct status dnat meta l4proto != tcp ct mark set {BALANCED_MARK}",
            f"{pair} @{SAME_SUBNET} accept",
            drop_foreign,
            reset,
            f"reject with {family.prohibited}",
        ],
        "returning": [
            "type nat hook postrouting priority 100; policy accept;",
            f'oifname != "{VETH_PREFIX}*" {handshakes.asked_rule(ip)}',
            f"snat to {pair} map @{HAIRPIN}",
        ],
        "entering": [
            "type filter hook input priority 0; policy drop;",
            'iifname "lo" accept',
            f"{family.echo} {pair} @{SAME_SUBNET} accept",
        ],
    }
    if ip == "ip":
        dns_query = f"{veths} ip daddr {EMBEDDED_DNS_ADDRESS} meta l4proto {{ tcp, udp }} th dport 53"
        encrypted = f'iifname "{ENCRYPTION_DEVICE}" ip daddr 240.0.0.0/4 meta l4proto udp'
        # With conntrack, two DNS queries from the same port would race to create an entry, and one would be lost.
        chains["arriving"] += [f"{dns_query} notrack", f"{encrypted} notrack"]
        chains["entering"] += [
            f"{match} accept" for match in (dns_query, encrypted, f"ip daddr {EMBEDDED_DNS_ADDRESS} {family.echo}")
        ]
        chains["leaving"] = [
            "type filter hook output priority -300; policy accept;",
            f"ip saddr {EMBEDDED_DNS_ADDRESS} meta l4proto {{ tcp, udp }} th sport 53 notrack",
            f'oifname "{ENCRYPTION_DEVICE}" notrack',
        ]
    else:
        chains["arriving"].append(f"{veths} drop")
    chains["entering"] += [f"{veths} {reset}", f"{veths} reject"]
    return chains
