"""The nftables table that keeps other machines out of containers and from routing through this node (no I/O).

A drop in one table is final, so these rules hold whatever ufw, firewalld or Docker accept in theirs. The bridges of
local networks are protected by their own table (local_bridges/rules.py).
"""

from collections.abc import Collection, Iterable
from ipaddress import IPv4Network, collapse_addresses, ip_interface
from typing import NamedTuple

from pyswarm.worker.kernel.rtnetlink import Address, Link
from pyswarm.worker.kernel.scripts import Table, elements, table_definition
from pyswarm.worker.kernel.sysctls import UDP_FLOW_SECONDS
from pyswarm.worker.network.firewall.metadata import request_matches
from pyswarm.worker.network.firewall.private_ports import PrivateAccess
from pyswarm.worker.network.host.ipam import SUBNET6, gateway_of
from pyswarm.worker.network.host.path_addresses import path_address
from pyswarm.worker.network.host.plan import (
    BRIDGE,
    FAMILIES,
    HOST_LINK_PREFIX,
    IPV4,
    IPV6,
    LOCAL_BRIDGE_GROUP,
    MESH,
    Family,
)
from pyswarm.worker.network.host.ports import PROTOCOLS, BoundPort

TABLE = Table("inet", "pyswarm_firewall")

GUEST_LINK_KINDS = ("bridge", "openvswitch", "tun", "wireguard", "ovpn", "ovpn-dco", "xfrm")
"""Kinds of interfaces behind which other software keeps its containers, virtual machines or VPN clients."""

_LIBVIRT_BRIDGES = "virbr*"
"""libvirt has routed networks, and its own rules decide what may enter them."""

_PRIVATE_SOURCES = {
    IPV4: "10.0.0.0/8, 100.64.0.0/10, 169.254.0.0/16, 172.16.0.0/12, 192.168.0.0/16",
    IPV6: "fc00::/7, fe80::/10",
}
"""The clients of a private port, besides the nodes. The rule sees an IPv6 client's own address: NAT64 comes later."""

_NFPROTO = {IPV4: "ipv4", IPV6: "ipv6"}


class Policy(NamedTuple):
    """The inputs of the chains. `mark` is a mask; `no_transit` lists the families that the node must not route."""

    subnets: frozenset[IPv4Network]
    mark: int
    allow_direct_routing: bool
    no_transit: frozenset[Family]
    is_cloud_machine: bool = False
    """Its metadata service hands out the join tokens, so other software's containers are kept from it too."""


class Members(NamedTuple):
    """The contents of the sets: the ports from `interface_bound`, the private ones, and who may ask for metadata."""

    bound_ports: frozenset[BoundPort] = frozenset()
    private: PrivateAccess = PrivateAccess()
    metadata_clients: frozenset[str] = frozenset()


def table(name: Table, policy: Policy, members: Members) -> str:
    """Return a script that creates the table under `name`.

    `new_connections` has the type nat only because the kernel then runs it once per connection and not per packet.
    """
    subnets = ", ".join(map(str, collapse_addresses(policy.subnets)))
    gateways = ", ".join(sorted(map(gateway_of, policy.subnets)))
    guest_kinds = ", ".join(f'"{kind}"' for kind in GUEST_LINK_KINDS)
    mesh, mesh6 = (path_address(family, entry=0, node=0) for family in FAMILIES)
    on_other_interface = "fib daddr . iif type != local"
    set_mark = f"meta mark set meta mark | {policy.mark:#x}"
    no_transit = [f"meta nfproto {_NFPROTO[family]}" for family in FAMILIES if family in policy.no_transit]
    own_bridges = [f'iifname "{BRIDGE}"', f"iifgroup {LOCAL_BRIDGE_GROUP}"]
    kept_from_metadata = [""] if policy.is_cloud_machine else own_bridges
    blocks = {
        "set bound_ip": ["type ipv4_addr . inet_proto . inet_service"],
        "set bound_ip6": ["type ipv6_addr . inet_proto . inet_service"],
        "set private_ports": ["type inet_proto . inet_service"],
        "set nodes_ip": ["type ipv4_addr"],
        "set nodes_ip6": ["type ipv6_addr"],
        "chain private_clients": [
            *(f"{family.nft_name} saddr {{ {_PRIVATE_SOURCES[family]} }} return" for family in FAMILIES),
            *(f"{family.nft_name} saddr @nodes_{family.nft_name} return" for family in FAMILIES),
            f"iifgroup {LOCAL_BRIDGE_GROUP} return",
            # An entry node gives some of its own clients a path address, and refuses one from outside itself.
            f'iifname "{MESH}" ip saddr {mesh}/4 return',
            "ct state new reject with icmpx admin-prohibited",
            "drop",
        ],
        # Both the entry node and the task's node check, so neither depends on the other's view being current.
        "chain published": [
            f"meta l4proto {protocol} meta l4proto . ct original proto-dst @private_ports goto private_clients"
            for protocol in PROTOCOLS
        ],
        "set metadata_clients_ip": ["type ipv4_addr"],
        "set metadata_clients_ip6": ["type ipv6_addr"],
        "chain to_metadata": [
            *(f"{family.nft_name} saddr @metadata_clients_{family.nft_name} return" for family in FAMILIES),
            *(f"{source} reject with tcp reset" for source in kept_from_metadata),
        ],
        "chain new_connections": [
            "type nat hook prerouting priority -110; policy accept;",
            f'iifname {{ "lo", "{BRIDGE}", "{MESH}" }} accept',
            f"iifgroup {LOCAL_BRIDGE_GROUP} accept",
            # Linux answers for any of its addresses on any interface, and ports or resolvers may be bound to these.
            f"ip daddr {{ {gateways} }} {on_other_interface} drop",
            f"ip daddr {mesh}/4 fib daddr type local {on_other_interface} drop",
            f"ip6 daddr {{ {SUBNET6}, {mesh6}/64 }} fib daddr type local drop",
            # A spoofed container address would be masqueraded, and a published port would see the gateway.
            f'fib saddr oifname "{BRIDGE}" drop',
            f"meta iifkind {{ {guest_kinds} }} accept",
            *(
                f"{family.nft_name} daddr . meta l4proto . th dport @bound_{family.nft_name} {on_other_interface} drop"
                for family in FAMILIES
                if family in policy.no_transit
            ),
        ],
        "chain to_containers": [
            # Spoofed packets that match an existing connection do not pass `new_connections`.
            f'ip saddr {{ {subnets} }} fib saddr oifname "{BRIDGE}" drop',
            f"ip6 saddr {SUBNET6} drop",
            # The kernel accepts these from another machine once DNAT has replaced the destination.
            "ct original ip daddr 127.0.0.0/8 drop",
            # Published ports, replies to masqueraded connections, and ICMP errors about either.
            "accept" if policy.allow_direct_routing else "ct status snat,dnat accept",
            "drop",
        ],
        "chain transit": [
            "ct state established,related accept",
            "ct status dnat accept",
            f"meta iifkind {{ {guest_kinds} }} accept",
            f'oifname "{_LIBVIRT_BRIDGES}" accept',
            "drop",
        ],
        "chain forward": [
            "type filter hook forward priority filter - 10; policy accept;",
            *(f"{match} jump to_metadata" for match in request_matches()),
            f'iifname "{BRIDGE}" accept',
            f'oifname {{ "{BRIDGE}", "{MESH}" }} ct direction original ct status dnat jump published',
            f'oifname "{BRIDGE}" goto to_containers',
            f'oifname "{MESH}" ct status dnat accept',
            f'oifname "{MESH}" drop',
            f"oifgroup {LOCAL_BRIDGE_GROUP} accept",
            *(f"{family} goto transit" for family in no_transit),
        ],
        # The mark tells fail_closed.py that this table exists. It is set last, so no other firewall sees or clears it.
        "chain mark_routed": [
            "type filter hook postrouting priority 1000; policy accept;",
            f'oifname "{BRIDGE}" {set_mark}',
        ],
        "chain prerouting": [
            "type filter hook prerouting priority 1000; policy accept;",
            # Frames to 01:80:c2:00:00:0x arrive on the port and not on its bridge, past every rule for the bridge.
            f'meta pkttype multicast iifname "{HOST_LINK_PREFIX}*" meta iifkind "veth" drop',
            # With br_netfilter, a hairpin packet that waits for ARP passes the tc filter before the postrouting hook.
            f'iifname != "{BRIDGE}" accept',
            f"ip daddr {{ {subnets} }} ct status dnat {set_mark}",
            f"ip6 daddr {SUBNET6} ct status dnat {set_mark}",
        ],
    }
    return table_definition(name, blocks) + update(name, old=Members(), new=members)


def udp_timeout_script(name: Table) -> str:
    """Return a script that makes the table lengthen the timeout of UDP flows to published ports.

    The sysctls would do that for the host's own flows too. The chain runs once for each flow, before any source NAT.
    """
    timeouts = f"unreplied: {UDP_FLOW_SECONDS}, replied: {UDP_FLOW_SECONDS}"
    set_timeout = 'meta l4proto udp ct status dnat ct timeout set "udp_flows"'
    blocks = {
        "ct timeout udp_flows": [f"protocol udp; policy = {{ {timeouts} }};"],
        "chain new_udp_flows": [
            "type nat hook postrouting priority 90; policy accept;",
            f'oifname {{ "{BRIDGE}", "{MESH}" }} {set_timeout}',
            f"oifgroup {LOCAL_BRIDGE_GROUP} {set_timeout}",
        ],
    }
    return table_definition(name, blocks)


def update(name: Table, *, old: Members, new: Members) -> str:
    """Return the script that changes the sets from `old` to `new`; "" if they are equal."""
    lines = []
    for verb, these, others in (("delete", old, new), ("add", new, old)):
        for port in sorted(these.bound_ports - others.bound_ports):
            family = IPV6 if ":" in port.address else IPV4
            lines.append(elements(verb, name, f"bound_{family.nft_name}", [" . ".join(map(str, port))]))
        private_ports = sorted(these.private.ports - others.private.ports)
        lines.append(elements(verb, name, "private_ports", (f"{kind} . {number}" for kind, number in private_ports)))
        for address in sorted(these.private.node_addresses - others.private.node_addresses):
            lines.append(elements(verb, name, "nodes_ip6" if ":" in address else "nodes_ip", [address]))
        for address in sorted(these.metadata_clients - others.metadata_clients):
            family = IPV6 if ":" in address else IPV4
            lines.append(elements(verb, name, f"metadata_clients_{family.nft_name}", [address]))
    return "".join(lines)


def interface_bound(
    ports: Iterable[BoundPort], addresses: Collection[Address], links: Iterable[Link]
) -> frozenset[BoundPort]:
    """Return the ports that may only be reached through the interface that has their address.

    That excludes addresses on loopback and dummy interfaces, which exist to be routed to, and subnets that are on two
    interfaces, where either one may answer ARP.
    """
    virtual_links = {link.ifindex for link in links if link.name == "lo" or link.kind == "dummy"}
    interfaces = [(addr.link, ip_interface((addr.address, addr.prefix_length))) for addr in addresses]

    def is_on_one_interface(address: str) -> bool:
        matches = [interface.ip for _, interface in interfaces if str(interface.ip) == address]
        on_link = {index for index, interface in interfaces if matches and matches[0] in interface.network}
        return len(on_link) == 1 and not on_link & virtual_links

    return frozenset(port for port in ports if is_on_one_interface(port.address))
