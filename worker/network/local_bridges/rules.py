"""The nftables table for the bridges of local networks (no I/O): isolation, protection from outside, and masquerading.

The chains are static and recognize the bridges by their device group; a network only adds set elements. With
br_netfilter, frames that stay on one bridge pass these chains too, and must do so unchanged.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.worker.kernel.scripts import Table, elements, table_definition
from pyswarm.worker.network.host.plan import BRIDGE, HAIRPIN_PRIORITY, LOCAL_BRIDGE_GROUP, LOCAL_BRIDGES_TABLE, MESH
from pyswarm.worker.network.local_bridges.layout import PORT_GROUP, LocalNetwork

TABLE = LOCAL_BRIDGES_TABLE

_FROM_BRIDGE, _TO_BRIDGE = f"iifgroup {LOCAL_BRIDGE_GROUP}", f"oifgroup {LOCAL_BRIDGE_GROUP}"


class Element(NamedTuple):
    set_name: str
    key: str


def elements_of(network: LocalNetwork, name: str) -> set[Element]:
    """Return the set elements of a network whose bridge is called `name`."""
    settings, options, link = network.settings, network.options, f'"{name}"'
    members = {Element("same_bridge", f"{link} . {link}"), Element("gateway_macs", network.hardware_address)}
    if settings.is_internal:
        members.add(Element("internal", link))
    if not options.has_icc:
        members.add(Element("without_icc", link))
    for family, subnet in (("ip", settings.subnet), ("ip6", settings.subnet6)):
        if subnet:
            members.add(Element(f"subnets_{family}", subnet))
        if subnet and options.has_masquerade:
            members.add(Element(f"masqueraded_{family}", subnet))
    return members


def change(table: Table, *, removed: Iterable[Element], added: Iterable[Element]) -> str:
    return "".join(
        elements(verb, table, element.set_name, [element.key])
        for verb, members in (("delete", removed), ("add", added))
        for element in sorted(members)
    )


def table_script(table: Table, members: Collection[Element], *, mark: int, allow_direct_routing: bool) -> str:
    """Return a script that creates the table. `mark` is the mask that firewall/fail_closed.py looks for."""
    blocks = {
        "set same_bridge": ["type ifname . ifname"],
        "set gateway_macs": ["type ether_addr"],
        "set internal": ["type ifname"],
        "set without_icc": ["type ifname"],
        **{
            f"set {name}_{family}": [f"type {kind}", "flags interval"]
            for name in ("subnets", "masqueraded")
            for family, kind in (("ip", "ipv4_addr"), ("ip6", "ipv6_addr"))
        },
        **_host_chains(),
        **_forward_chains(allow_direct_routing=allow_direct_routing),
        **_outgoing_chains(mark),
    }
    return table_definition(table, blocks) + change(table, removed=(), added=members)


def _host_chains() -> dict[str, list[str]]:
    """Return the chains that protect the host.

    The bridges route loopback addresses, so that the host reaches published ports at 127.0.0.1. Containers may use
    only the DNS server's address, and only in frames that stay on the bridge.
    """
    return {
        "chain loopback": [
            # With conntrack, two DNS queries from the same port would race to create the same entry.
            *(
                f"ip {field} {EMBEDDED_DNS_ADDRESS} ether daddr != @gateway_macs notrack accept"
                for field in ("daddr", "saddr")
            ),
            "drop",
        ],
        "chain raw_prerouting": [
            "type filter hook prerouting priority raw; policy accept;",
            # Frames to 01:80:c2:00:00:0x arrive on the port and not on its bridge, past every rule for the bridge.
            f"meta pkttype multicast iifgroup {PORT_GROUP} drop",
            *(f"ip {field} 127.0.0.0/8 {_FROM_BRIDGE} goto loopback" for field in ("daddr", "saddr")),
        ],
        # The chain has type nat only because the kernel then runs it once per connection.
        "chain new_connections": [
            "type nat hook prerouting priority -110; policy accept;",
            f"{_FROM_BRIDGE} accept",
            f'iifname {{ "lo", "{BRIDGE}", "{MESH}" }} accept',
            # An IPv6 network may have the prefix of the host's uplink, where the host must stay reachable.
            "ip6 daddr @subnets_ip6 fib daddr . iif type local accept",
            *_per_family("{ip} saddr @subnets_{ip} drop"),
            # Linux answers for a gateway's address on any interface.
            *_per_family("{ip} daddr @subnets_{ip} fib daddr type local drop"),
        ],
        "chain to_host": [
            "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept",
            f"ip daddr {EMBEDDED_DNS_ADDRESS} drop",
            # DHCP clients have no address yet.
            "ip saddr 0.0.0.0 iifname != @internal accept",
            "fib saddr . iif oif missing drop",
            "iifname @internal jump refuse",
        ],
        "chain input": ["type filter hook input priority filter; policy accept;", f"{_FROM_BRIDGE} goto to_host"],
    }


def _forward_chains(*, allow_direct_routing: bool) -> dict[str, list[str]]:
    return {
        "chain refuse": ["ct state new reject with icmpx admin-prohibited", "ct state invalid,untracked drop"],
        "chain only_published": ["ct status dnat accept", "drop"],
        "chain within_bridge": [
            *(f"ip {field} {EMBEDDED_DNS_ADDRESS} accept" for field in ("daddr", "saddr")),
            # The ports of such a bridge are isolated, which does not stop packets that are sent via the gateway.
            "iifname @without_icc drop",
            "iifname @internal ct status dnat jump refuse",
        ],
        "chain from_bridge": [
            "iifname . oifname @same_bridge goto within_bridge",
            "fib saddr . iif oif missing drop",
            "iifname @internal jump refuse",
            f"{_TO_BRIDGE} goto only_published",
            f'oifname "{BRIDGE}" goto only_published',
        ],
        "chain to_bridge": [
            f'iifname "{BRIDGE}" goto only_published',
            # Spoofed packets that match an existing connection do not pass `new_connections`.
            *_per_family("{ip} saddr @subnets_{ip} drop"),
            f'fib saddr oifname "{BRIDGE}" drop',
            # The kernel accepts these from another machine once DNAT has replaced the destination.
            "ct original ip daddr 127.0.0.0/8 drop",
            "ct status snat,dnat accept",
            # Replies for a network without masquerading.
            "ct state established,related ct direction reply accept",
            *(["oifname != @internal accept"] if allow_direct_routing else []),
            "drop",
        ],
        "chain forward": [
            "type filter hook forward priority filter - 10; policy accept;",
            f"{_FROM_BRIDGE} goto from_bridge",
            f"{_TO_BRIDGE} goto to_bridge",
            *_per_family(f'oifname "{BRIDGE}" {{ip}} saddr @subnets_{{ip}} drop'),
        ],
        # As for the default bridge (host/plan.py).
        "chain clamp_mss": [
            "type filter hook forward priority mangle; policy accept;",
            f"{_FROM_BRIDGE} oifgroup != {LOCAL_BRIDGE_GROUP} tcp flags syn tcp option maxseg size set rt mtu",
        ],
    }


def _outgoing_chains(mark: int) -> dict[str, list[str]]:
    priority = f"{HAIRPIN_PRIORITY >> 16:x}:{HAIRPIN_PRIORITY & 0xFFFF:x}"
    return {
        # Replies from a published port have to return through the host, which reverts the DNAT.
        "chain hairpin": [
            "ct status dnat fib saddr type local masquerade",
            *_per_family("ct status dnat {ip} saddr @subnets_{ip} masquerade"),
        ],
        "chain postrouting": [
            "type nat hook postrouting priority srcnat; policy accept;",
            'oifname "lo" accept',
            f"{_TO_BRIDGE} goto hairpin",
            f'oifname "{BRIDGE}" goto hairpin',
            *_per_family("{ip} saddr @masqueraded_{ip} masquerade"),
        ],
        # These two signal to the tc filter on each bridge that this table exists, as in firewall/rules.py.
        "chain mark_routed": [
            "type filter hook postrouting priority 1000; policy accept;",
            f"{_TO_BRIDGE} meta mark set meta mark | {mark:#x}",
        ],
        "chain mark_hairpin": [
            "type filter hook prerouting priority 1000; policy accept;",
            *_per_family(f"{_FROM_BRIDGE} ct status dnat {{ip}} daddr @subnets_{{ip}} meta priority set {priority}"),
        ],
    }


def _per_family(rule: str) -> list[str]:
    return [rule.format(ip=family) for family in ("ip", "ip6")]
