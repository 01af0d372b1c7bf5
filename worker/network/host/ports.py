"""The published ports of this node's tasks, and the DNAT rules that load-balance connections to them (pure).

A port with one task is an element of one map, so a range of thousands needs no chain. A port with several has a
round-robin chain. The cost of a change is proportional to its ports' local tasks. The mesh handles other nodes' tasks.

A port on a loopback address always has a chain, and is in maps of its own, which packets from the network never reach.
"""

from collections.abc import Callable, Collection, Mapping
from ipaddress import IPv4Network, ip_address
from typing import NamedTuple

from pyswarm.common.values.ports import is_loopback_ipv4
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import split_bound_protocol
from pyswarm.worker.kernel.conntrack_entry import ConntrackEntry
from pyswarm.worker.kernel.scripts import Table, elements, table_definition
from pyswarm.worker.network.host.ipam import SUBNET6, address6_of
from pyswarm.worker.network.host.path_addresses import ends_of
from pyswarm.worker.network.host.plan import FAMILIES, IPV4, IPV6, TABLE, Family
from pyswarm.worker.network.model.container_links import Ports

PROTOCOLS = ("tcp", "udp", "sctp")

_FROM_PEERS = "loopback_from_peers"
_LOOPBACK_MAPS = f"""\
  map loopback_ports {{ type ipv4_addr . inet_proto . inet_service : verdict; }}
  map {_FROM_PEERS} {{ type inet_proto . inet_service : verdict; }}
"""


class Port(NamedTuple):
    """A published port, for one version of IP. `protocol` is `PortConfig.bound_protocol`, so it may have an address."""

    family: Family
    protocol: str
    number: int

    @property
    def loopback_address(self) -> str:
        """Empty for a port on all addresses."""
        return self.protocol.partition("@")[2]

    @property
    def unbound(self) -> "Port":
        """The same port on all addresses."""
        return self._replace(protocol=self.protocol.partition("@")[0]) if "@" in self.protocol else self

    @property
    def key(self) -> str:
        """Its key in the nftables maps."""
        if "@" in self.protocol:
            return f"{self.loopback_address} . {self.unbound.key}"
        return f"{self.protocol} . {self.number}"


class BoundPort(NamedTuple):
    """A port that is published on one address of the node."""

    address: str
    protocol: str
    port: int


class Target(NamedTuple):
    """The address and port that one task listens on."""

    address: str
    port: int


PortTargets = frozenset[tuple[Port, Target]]

Redirects = Mapping[tuple[str, int], int]
"""The port of the worker's relay at ::1, by the protocol and number of the published port (node/loopback6.py)."""
REDIRECTS_TABLE = Table(IPV6.nft_name, f"{TABLE}_loopback")


def redirects_script(table: Table, redirects: Redirects) -> str:
    rule = "ip6 daddr ::1 meta l4proto { tcp, udp } dnat ip6 to meta l4proto . th dport map @relays"
    blocks = {
        "map relays": ["type inet_proto . inet_service : ipv6_addr . inet_service;"],
        "chain output": ["type nat hook output priority -100; policy accept;", rule],
    }
    return table_definition(table, blocks) + redirects_change(table, redirects)


def redirects_change(table: Table, redirects: Redirects) -> str:
    items = (f"{protocol} . {number} : ::1 . {relay}" for (protocol, number), relay in redirects.items())
    return f"flush map {table} relays\n{elements('add', table, 'relays', items)}"


def is_valid_protocol(bound_protocol: str) -> bool:
    protocol, address = split_bound_protocol(bound_protocol)
    return protocol in PROTOCOLS and (not address or is_loopback_ipv4(address))


def check_ports(ports: Ports) -> None:
    """Raise InvalidArgument for an invalid port: protocols and numbers are inserted into scripts unescaped."""
    for protocol, published, target in ports:
        if not is_valid_protocol(protocol) or not (0 <= published <= 0xFFFF and 0 <= target <= 0xFFFF):
            raise InvalidArgument(
                f"invalid port {published}:{target}/{protocol}",
                remedy="Use port numbers up to 65535, and tcp, udp or sctp.",
            )


def opened(ports: Ports, address: str, *, has_ipv6: bool) -> PortTargets:
    """Return the targets for the ports of a task at `address` on the bridge."""
    return frozenset(
        (Port(family, protocol, published), Target(address if family == IPV4 else address6_of(address), target))
        for family in (FAMILIES if has_ipv6 else (IPV4,))
        for protocol, published, target in ports
        if family == IPV4 or protocol in PROTOCOLS
    )


def is_stale(
    entry: ConntrackEntry,
    targets: Collection[Target],
    subnets: Collection[IPv4Network],
    is_local: Callable[[str], bool],
) -> bool:
    """Whether a flow goes to a task that is gone, or to the host itself although there are `targets`.

    The latter happens to clients that kept sending while no task had the port.
    """
    if not entry.is_dnat:
        return bool(targets) and is_local(entry.address)
    address = ip_address(entry.backend_address)
    is_container = address in SUBNET6 or any(address in subnet for subnet in subnets)
    return is_container and Target(entry.backend_address, entry.backend_port) not in targets


def table_of(family: Family) -> Table:
    return Table(family.nft_name, TABLE)


class OpenPorts:
    """The targets of each open port."""

    def __init__(self) -> None:
        self._targets: dict[Port, frozenset[Target]] = {}
        self._on_loopback: dict[Port, frozenset[Port]] = {}
        """The open loopback ports by `Port.unbound`. There are several while an update changes the address."""

    def targets(self, port: Port) -> frozenset[Target]:
        return self._targets.get(port, frozenset())

    def targets_at(self, port: Port, address: str) -> frozenset[Target]:
        """Return the targets of a flow to `address` and an unbound `port`. The mesh's flows have other addresses."""
        bound = self._on_loopback.get(port, ())
        is_from_mesh = bool(bound) and ends_of(address) is not None
        return self.targets(port).union(
            *(self.targets(p) for p in bound if is_from_mesh or p.loopback_address == address)
        )

    def counts(self) -> dict[Port, int]:
        """Return how many tasks each port has."""
        return {port: len(targets) for port, targets in self._targets.items()}

    def change(self, *, removed: PortTargets, added: PortTargets) -> str:
        """Remove and add targets, and return the script that applies the same change to the tables."""
        old_targets = {port: self.targets(port) for port, _ in sorted(removed | added)}
        for port, target in removed:
            self._targets[port] = self.targets(port) - {target}
        for port, target in added:
            self._targets[port] = self.targets(port) | {target}
        unlinked, linked = self._update_loopback_ports([port for port in old_targets if port.loopback_address])
        lines = [unlinked]
        for port, previous in old_targets.items():
            table = table_of(port.family)
            if _has_chain(port, previous) and _has_chain(port, self._targets[port]):
                # Reuse the chain, so that no packet finds it empty.
                lines += [f"flush chain {table} {_chain(port)}\n", _round_robin_rule(table, port, self._targets[port])]
            else:
                lines += [_close(table, port, previous), _open(table, port, self._targets[port])]
            if not self._targets[port]:
                del self._targets[port]
        return "".join([*lines, linked])

    def _update_loopback_ports(self, changed: Collection[Port]) -> tuple[str, str]:
        """Return the deletions from the map `loopback_from_peers`, and the additions, which need the ports' chains."""
        before = {port.unbound: min(self._on_loopback.get(port.unbound, ()), default=None) for port in changed}
        for port in changed:
            others = self._on_loopback.pop(port.unbound, frozenset()) - {port}
            if ports := others | {port} if self._targets[port] else others:
                self._on_loopback[port.unbound] = ports
        deleted, added = [], []
        for unbound, old in before.items():
            new = min(self._on_loopback.get(unbound, ()), default=None)
            deleted += [unbound.key] if old not in (None, new) else []
            added += [_mesh_element(new)] if new is not None and new != old else []
        table = table_of(IPV4)
        return elements("delete", table, _FROM_PEERS, deleted), elements("add", table, _FROM_PEERS, added)

    def table_script(self, table: Table, family: Family, chains: str) -> str:
        """Return a script that creates a table with these ports and `chains`, which may jump to the DNAT chain `deal`.

        The map `single` is looked up twice, because a port may move to it from `several` between two lookups.
        """
        opened_ports = (_open(table, p, targets) for p, targets in sorted(self._targets.items()) if p.family == family)
        from_mesh = sorted(_mesh_element(min(ports)) for ports in self._on_loopback.values() if family == IPV4)
        return f"""\
table {table} {{
{_LOOPBACK_MAPS if family == IPV4 else ""}\
  map single {{ type inet_proto . inet_service : {family.address_type} . inet_service; }}
  map several {{ type inet_proto . inet_service : verdict; }}
  chain deal {{
    meta l4proto {{ tcp, udp, sctp }} dnat {family.nft_name} to meta l4proto . th dport map @single
    meta l4proto . th dport vmap @several
    meta l4proto {{ tcp, udp, sctp }} dnat {family.nft_name} to meta l4proto . th dport map @single
  }}
{chains}\
}}
{"".join(opened_ports)}{elements("add", table, _FROM_PEERS, from_mesh)}"""


def _has_chain(port: Port, targets: frozenset[Target]) -> bool:
    return len(targets) > (0 if port.loopback_address else 1)


def _chain_map(port: Port) -> str:
    return "loopback_ports" if port.loopback_address else "several"


def _mesh_element(port: Port) -> str:
    return f"{port.unbound.key} : goto {_chain(port)}"


def _open(table: Table, port: Port, targets: frozenset[Target]) -> str:
    if not _has_chain(port, targets):
        return elements("add", table, "single", (f"{port.key} : {address} . {number}" for address, number in targets))
    element = elements("add", table, _chain_map(port), [f"{port.key} : goto {_chain(port)}"])
    return f"add chain {table} {_chain(port)}\n{_round_robin_rule(table, port, targets)}{element}"


def _round_robin_rule(table: Table, port: Port, targets: frozenset[Target]) -> str:
    targets_map = ", ".join(
        f"{index} : {address} . {number}" for index, (address, number) in enumerate(sorted(targets))
    )
    dnat = f"dnat {table.family} to numgen inc mod {len(targets)} map {{ {targets_map} }}"
    return f"add rule {table} {_chain(port)} meta l4proto {port.unbound.protocol} {dnat}\n"


def _close(table: Table, port: Port, targets: frozenset[Target]) -> str:
    if not _has_chain(port, targets):
        return elements("delete", table, "single", (port.key for _ in targets))
    return elements("delete", table, _chain_map(port), [port.key]) + f"delete chain {table} {_chain(port)}\n"


def _chain(port: Port) -> str:
    return f"port_{port.protocol.replace('@', '_at_')}_{port.number}"
