"""The DNAT rules for the published ports of standalone containers, and the ports that need a relay instead (pure).

In both cases traffic goes to the link that has the container's default route. Source NAT is done by the table of that
link's bridge (host/plan.py, local_bridges/rules.py).
"""

from collections.abc import Iterable
from typing import NamedTuple

from pyswarm.common.values.network_address import unmapped_address
from pyswarm.proto.model.standalone import PortBinding
from pyswarm.worker.kernel.scripts import Table, elements
from pyswarm.worker.network.host.plan import ACCESS_TABLE_NAME, FAMILIES, IPV4, IPV6, Family
from pyswarm.worker.network.host.ports import BoundPort, Port, PortTargets, Target
from pyswarm.worker.network.standalone.sandbox import Sandbox, port_target_of

ANYWHERE = ("0.0.0.0", "::")
LOOPBACK6 = "::1"

LOOPBACK6_PORTS_MAX = 64
"""How many of one container's ports are served at ::1 by default: each needs a socket, and ranges are large."""


class Entry(NamedTuple):
    """An element of one of the maps."""

    family: Family
    map: str
    key: str
    value: str


class ContainerAccess(NamedTuple):
    """The published ports of one container."""

    entries: frozenset[Entry] = frozenset()
    bound_ports: frozenset[BoundPort] = frozenset()
    opened: PortTargets = frozenset()


class ProxiedPort(NamedTuple):
    """A port at an IPv6 address that port_proxy.py relays. If `is_requested`, a bind error fails the start."""

    protocol: str
    host_address: str
    host_port: int
    target: Target
    is_requested: bool


def table_of(family: Family) -> Table:
    return Table(family.nft_name, ACCESS_TABLE_NAME)


def access_of(sandbox: Sandbox) -> ContainerAccess:
    entries, bound_ports = set[Entry](), set[BoundPort]()
    opened = set[tuple[Port, Target]]()
    targets = {family: port_target_of(sandbox, family) for family in FAMILIES} if sandbox.ports else {}
    for port in sandbox.open_ports:
        family = IPV6 if ":" in port.host_address else IPV4
        # This also applies to a relayed port.
        if port.host_address not in ANYWHERE and not unmapped_address(port.host_address).is_loopback:
            bound_ports.add(BoundPort(port.host_address, port.protocol, port.host_port))
        if not (address := targets[family]) or port.host_address == LOOPBACK6:
            continue
        opened.add((Port(family, port.protocol, port.host_port), Target(address, port.target_port)))
        target = f"{address} . {port.target_port}"
        key = f"{port.protocol} . {port.host_port}"
        if port.host_address in ANYWHERE:
            entries.add(Entry(family, "anywhere", key, target))
        else:
            entries.add(Entry(family, "at_one", f"{port.host_address} . {key}", target))
    return ContainerAccess(frozenset(entries), frozenset(bound_ports), frozenset(opened))


def proxied_ports(sandbox: Sandbox) -> list[ProxiedPort]:
    """Return the ports at ::1, and for a container without IPv6 those at any IPv6 address."""
    if not sandbox.open_ports:
        return []
    address, has_ipv6 = port_target_of(sandbox, IPV4), bool(port_target_of(sandbox, IPV6))

    def relay(port: PortBinding, at: str, *, is_requested: bool) -> ProxiedPort:
        return ProxiedPort(port.protocol, at, port.host_port, Target(address, port.target_port), is_requested)

    over_ipv6 = [port for port in sandbox.ports if ":" in port.host_address and port.protocol != "sctp"]
    relayed = [port for port in over_ipv6 if not has_ipv6 or port.host_address == LOOPBACK6]
    covered = {(port.protocol, port.host_port) for port in relayed if port.host_address in ("::", LOOPBACK6)}
    candidates = (*sandbox.loopback6_ports, *(port for port in over_ipv6 if port.host_address == "::"))
    at_loopback = {(port.protocol, port.host_port): port for port in candidates if port.protocol != "sctp"}
    return [
        *(relay(port, port.host_address, is_requested=True) for port in relayed),
        *(
            relay(at_loopback[key], LOOPBACK6, is_requested=False)
            for key in sorted(at_loopback.keys() - covered)[:LOOPBACK6_PORTS_MAX]
        ),
    ]


def change(*, removed: Iterable[Entry], added: Iterable[Entry]) -> str:
    """Return the script that removes these entries from the tables and adds others."""
    return _lines("delete", removed, None) + _lines("add", added, None)


def table_script(table: Table, family: Family, entries: Iterable[Entry]) -> str:
    """Return a script that creates a family's table. It runs before the rules of the mesh and of tasks' ports.

    Packets from a link never match a loopback address: a neighbour can send a packet to 127.0.0.1, too.
    """
    ip, kind = family.nft_name, family.address_type
    loopback = "127.0.0.0/8" if family == IPV4 else "::1"
    return f"""\
table {table} {{
  map anywhere {{ type inet_proto . inet_service : {kind} . inet_service; }}
  map at_one {{ type {kind} . inet_proto . inet_service : {kind} . inet_service; }}
  chain deal {{
    meta l4proto {{ tcp, udp, sctp }} dnat {ip} to {ip} daddr . meta l4proto . th dport map @at_one
    meta l4proto {{ tcp, udp, sctp }} dnat {ip} to meta l4proto . th dport map @anywhere
  }}
  chain prerouting {{
    type nat hook prerouting priority -102; policy accept;
    {ip} daddr != {loopback} {family.local_address_match} goto deal
  }}
  chain output {{
    type nat hook output priority -102; policy accept;
    {family.local_address_match} goto deal
  }}
}}
""" + _lines("add", (entry for entry in entries if entry.family == family), table)


def _lines(verb: str, entries: Iterable[Entry], table: Table | None) -> str:
    by_map: dict[tuple[Table, str], list[str]] = {}
    for entry in sorted(entries):
        text = entry.key if verb == "delete" else f"{entry.key} : {entry.value}"
        by_map.setdefault((table or table_of(entry.family), entry.map), []).append(text)
    return "".join(elements(verb, target, name, items) for (target, name), items in by_map.items())
