"""The mesh's nftables rules apart from load balancing (pure): the static chains, and the map of peers.

An entry node DNATs a connection to a path address (../host/path_addresses.py) and routes it into the device. The other
node sends it to a task by the rules for its own ports, and marks the replies, which a routing rule sends back into the
device. As a frame leaves, its path address determines which peer gets it.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from pyswarm.proto.model.network_views import Peer
from pyswarm.worker.kernel.scripts import Table, elements
from pyswarm.worker.network.host.path_addresses import mask_of_node, path_address
from pyswarm.worker.network.host.plan import (
    BRIDGE,
    ENCRYPTED_MESH,
    FAMILIES,
    FROM_OTHER_LOOPBACK,
    IPV4,
    LOCAL_BRIDGE_GROUP,
    MESH,
    Family,
)
from pyswarm.worker.network.mesh import peer_routing
from pyswarm.worker.network.model import handshakes
from pyswarm.worker.network.model.tunnel_addressing import tunnel_hardware_address

_NAME = handshakes.MESH_TABLE

EGRESS = Table("netdev", _NAME)

DEVICE_MTU_MIN = 1280
"""The minimum for IPv6. QUIC needs about as much, so a lower MTU for IPv4 alone would drop its first datagrams."""


class LocalNode(NamedTuple):
    """This node's parameters in the rules: its number, its data address, the mesh's bit in marks, and the path MTU."""

    number: int
    address: str
    mark: int
    path_mtu: int
    routed_peers: tuple[Peer, ...] | None = None
    """The peers of a rootless node, which has rules for each of them (peer_routing.py); None on any other node."""
    uses_wireguard: bool = False


def table_of(family: Family) -> Table:
    return Table(family.nft_name, _NAME)


BALANCING_TABLES = (EGRESS, *map(table_of, FAMILIES))

ENGINE_TABLE = Table("ip", f"{_NAME}_engine")
"""Exists only while connections go to nodes that use Docker Engine (engine_forwarding.py)."""

TABLES = (*BALANCING_TABLES, ENGINE_TABLE)


def own_address(family: Family, number: int) -> str:
    """Return the address of a node's device: the one path address that no connection uses."""
    return path_address(family, entry=number, node=number)


def chains(family: Family, local_node: LocalNode) -> str:
    """Return the chains of a family's table, which look into the map `ports`.

    - They load-balance before the node's own rules, which handle connections that are not sent to another node. They
      run again afterwards, to catch a packet that matched neither set of rules while those were changing.
    - Loopback and bridge addresses are the same on all nodes, so their connections are SNATed to the node's address.
    - A client may be on the very host that its connection is forwarded to. That host would deliver the replies
      locally, so they carry a placeholder address while they are routed. So do those for a node at another site that
      has the same private address. A task ignores an ICMP error about the placeholder, so `handed` clamps the MSS.
    - A packet forwarded to a node that no longer has a task for it is dropped, not refused: the entry node is about
      to learn that, and sends the client's retry to another node.
    - `handed` marks the connections that an entry node has forwarded here. `dealt_only` drops what was not DNATed.
    - Only the output hook looks into `loopback_ports`. Their clients get a source that no forwarded packet may have.
    """
    ip = family.nft_name
    is_same_family = (":" not in local_node.address) == (family == IPV4)
    source = local_node.address if is_same_family else own_address(family, local_node.number)
    handed_replies, forwarded_replies, own_clients = _reply_rules(family, local_node, source)
    was_forwarded = (
        f"ct original {ip} daddr & {mask_of_node(family)} == {path_address(family, entry=0, node=local_node.number)}"
    )
    from_loopback, forged_source, loopback_lookups = "", "", {"prerouting": "", "output": ""}
    if family == IPV4:
        is_loopback_port = "ct original ip daddr . meta l4proto . th dport @loopback_keys"
        from_loopback = (
            f'oifname "{MESH}" {is_loopback_port} snat to {path_address(IPV4, entry=local_node.number, node=0)}\n'
            f'    oifname "{MESH}" ip saddr 127.0.0.0/8 snat to {source}'
        )
        forged_source = f"    {FROM_OTHER_LOOPBACK} drop\n"
        loopback_lookups["output"] = "    ip daddr . meta l4proto . th dport vmap @loopback_ports\n"
    balancing = "".join(
        f"""\
  chain {hook}_{when} {{
    type nat hook {hook} priority {priority}; policy accept;
{loopback_lookups[hook]}\
    {condition}{family.local_address_match} meta l4proto . th dport vmap @ports
  }}
"""
        for hook, condition in (("prerouting", f'iifname != "{MESH}" '), ("output", ""))
        for when, priority in (("first", -101), ("again", -99))
    )
    return f"""\
  set {handshakes.ASKED} {{ {handshakes.set_definition(family.address_type)} }}
  set {handshakes.ANSWERED} {{ {handshakes.set_definition(family.address_type)} }}
{balancing}\
  chain handed {{
    meta mark set meta mark | {local_node.mark:#x}
    tcp flags syn tcp option maxseg size set {_mss(family, local_node.path_mtu)}
    {handed_replies}
  }}
  chain marks {{
    type filter hook prerouting priority -90; policy accept;
    ct status dnat iifname {{ "{BRIDGE}", "{MESH}" }} {was_forwarded} goto handed
    iifname "{MESH}" {handshakes.answered_rule(ip)}
    iifname "{MESH}" goto dealt_only
  }}
  chain dealt_only {{
    ct status dnat accept
    drop
  }}
  chain forward {{
    type filter hook forward priority mangle; policy accept;
    oifname != "{MESH}" accept
{forged_source}\
    {forwarded_replies}
    tcp flags syn tcp option maxseg size set rt mtu
    goto dealt_only
  }}
  chain sources {{
    type nat hook postrouting priority 99; policy accept;
    oifname "{MESH}" meta priority set none
    oifname "{MESH}" {handshakes.asked_rule(ip)}
    oifname "{MESH}" iifname "{BRIDGE}" snat to {source}
    oifname "{MESH}" iifgroup {LOCAL_BRIDGE_GROUP} snat to {source}
    {from_loopback}
    {own_clients}
  }}
{_mss_chains(family, local_node.path_mtu)}\
"""


def _reply_rules(family: Family, local_node: LocalNode, source: str) -> tuple[str, str, str]:
    """Return the rules that get replies back to their entry node, for the chains `handed`, `forward` and `sources`."""
    if (peers := local_node.routed_peers) is not None:
        marks = peer_routing.reply_rules(family, peers, number=local_node.number, mesh_mark=local_node.mark)
        sources = peer_routing.source_rules(family, peers, number=local_node.number, source=source)
        return "\n    ".join(marks), "", "\n    ".join(sources)

    ip, placeholder = family.nft_name, path_address(family, entry=0, node=0)
    to_placeholder = f"ct direction reply fib daddr type local {ip} daddr set {placeholder}"
    from_placeholder = f"{ip} daddr {placeholder} {ip} daddr set ct original {ip} saddr"
    return to_placeholder, from_placeholder, ""


def _mss_chains(family: Family, path_mtu: int) -> str:
    """Return the chains that keep TCP within a path MTU below the device's. Longer datagrams cross in fragments.

    They clamp both directions of the handshake.
    """
    if path_mtu >= DEVICE_MTU_MIN:
        return ""
    return "".join(
        f"""\
  chain mss_{direction} {{
    type filter hook {hook} priority mangle; policy accept;
    {link} "{MESH}" tcp flags syn tcp option maxseg size set {_mss(family, path_mtu)}
  }}
"""
        for direction, hook, link in (("in", "prerouting", "iifname"), ("out", "postrouting", "oifname"))
    )


def _mss(family: Family, path_mtu: int) -> int:
    return path_mtu - (40 if family == IPV4 else 60)


def egress(
    table: Table,
    local_node: LocalNode,
    families: Collection[Family],
    peers: Collection[int],
    encrypted_peers: Collection[int] = (),
) -> str:
    """Return a script that creates the table which picks a frame's peer; a frame without a path address is unchanged.

    The mark is cleared, or the tunnel's outer packet would be routed back into the device. A rootless node picks
    the peer by its routes instead.
    """
    if local_node.routed_peers is not None:
        families = ()
    maps = "".join(f"  map peers_{f.nft_name} {{ type {f.address_type} : ether_addr; }}\n" for f in families)
    lookups = "".join(
        f"    ether daddr set {family.nft_name} {field} map @peers_{family.nft_name} accept\n"
        for family in families
        for field in ("daddr", "saddr")
    )
    encryption = ""
    if local_node.uses_wireguard:
        lookups = f"    {_RECEIVER} {local_node.number} accept\n{lookups}"
        encryption = _ENCRYPTION
    return f"""\
table {table} {{
{maps}\
{encryption}\
  chain egress {{
    type filter hook egress device "{MESH}" priority filter; policy accept;
    meta mark set meta mark & {~local_node.mark & 0xFFFFFFFF:#x}
{lookups}\
  }}
}}
{peer_lines("add", table, local_node, families, peers)}\
{encrypted_peer_lines("add", table, encrypted_peers)}"""


_RECEIVER = "@ll,16,32"
"""The node number in a frame's destination. `ether daddr` would also test the input link, which is unset at egress."""

_ENCRYPTION = f"""\
  set encrypted {{ typeof {_RECEIVER}; }}
  chain to_wireguard {{
    type filter hook egress device "{MESH}" priority filter + 1; policy accept;
    {_RECEIVER} @encrypted fwd to "{ENCRYPTED_MESH}"
  }}
  chain from_wireguard {{
    type filter hook ingress device "{ENCRYPTED_MESH}" priority filter; policy accept;
    fwd to "{MESH}"
  }}
"""
"""A frame from WireGuard is addressed to this node, so the mesh's device receives it after sending it to itself."""


def encrypted_peer_lines(verb: str, table: Table, peers: Collection[int]) -> str:
    """Return the lines that add or delete the peers whose frames go through WireGuard."""
    return elements(verb, table, "encrypted", map(str, sorted(peers)))


def peer_lines(
    verb: str, table: Table, local_node: LocalNode, families: Iterable[Family], peers: Collection[int]
) -> str:
    """Return the lines that add or delete the path addresses to and from some peers."""
    return "".join(
        elements(
            verb,
            table,
            f"peers_{family.nft_name}",
            (
                f"{path_address(family, entry=entry, node=node)} : {tunnel_hardware_address(peer)}"
                for peer in sorted(peers)
                for entry, node in ((local_node.number, peer), (peer, local_node.number))
            ),
        )
        for family in families
    )
