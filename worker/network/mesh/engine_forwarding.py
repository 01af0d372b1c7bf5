"""Masquerade the connections that the mesh sends to nodes that use Docker Engine.

Such a node has no tunnel, so slots.py DNATs to its own address, and the replies must come back through this node. Only
a connection that was DNATed to one of the known addresses and ports is masqueraded, so the node is not an open proxy.
The connection gets the mesh's bit in its connection mark, so it keeps working after its port is removed from the set.
"""

from collections.abc import Collection, Container
from functools import partial

from pyswarm.worker.kernel import dumps, scripts
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.kernel.scripts import Table, elements
from pyswarm.worker.network.host import forwarding
from pyswarm.worker.network.host.stale_flows import TrackedFlows
from pyswarm.worker.network.mesh.engine_ports import EnginePort
from pyswarm.worker.network.mesh.rules import ENGINE_TABLE
from pyswarm.worker.network.repair.periodic_repair import log_restored


class EngineForwarding:
    """`address` is this node's own. Methods block briefly: call them from one thread."""

    def __init__(self, packet_filter: PacketFilter, flows: TrackedFlows, *, address: str, mark: int) -> None:
        self._filter = packet_filter
        self._flows = flows
        self._address = address
        self._mark = mark
        self._ports: frozenset[EnginePort] | None = None
        """The ports in the table; None while there is no table."""
        self._rule_counts = dumps.RuleCounts()

    def converge(self, ports: Collection[EnginePort], existing: Container[Table]) -> None:
        """Create or replace the table, before these ports get slots. `existing` lists the kernel's tables.

        Earlier ports stay until `resync`: a connection that is DNATed but not masqueraded would hang.
        """
        if ports or self._exists(existing):
            ports = {*ports, *(self._ports or ())}
            forwarding.allow_marked_connections(self._mark)
            script = partial(table_script, ports=ports, address=self._address, mark=self._mark)
            self._filter.run_each(*scripts.replacement(ENGINE_TABLE, script, existing))
            self._ports, self._rule_counts = frozenset(ports), dumps.RuleCounts([ENGINE_TABLE])

    def extend(self, ports: Collection[EnginePort]) -> None:
        """Add any new ports. Like `converge`, but without replacing the table."""
        if self._ports is None:
            self.converge(ports, dumps.tables())
        else:
            self._update(self._ports.union(ports))

    def resync(self, ports: Collection[EnginePort], *, have_rules_changed: bool) -> None:
        """Keep only these ports, repair changes by other programs, and remove the table after the last connection."""
        if self._ports is None:
            return
        if not ports and not self._flows.marked(self._mark):
            self._remove(dumps.tables())
        elif have_rules_changed and not self._rule_counts.is_intact():
            self.converge(ports, dumps.tables())
            log_restored([f"nftables table {ENGINE_TABLE}"])
        else:
            self._update(frozenset(ports))
            if have_rules_changed:
                forwarding.allow_marked_connections(self._mark)

    def remove_everything(self) -> None:
        existing = dumps.tables()
        if self._exists(existing):
            self._remove(existing)
            self._flows.delete_marked(self._mark)

    def _update(self, ports: frozenset[EnginePort]) -> None:
        assert self._ports is not None, "the table exists"
        self._filter.run_each(_changes(ENGINE_TABLE, old=self._ports, new=ports))
        self._ports = ports

    def _exists(self, existing: Container[Table]) -> bool:
        return self._ports is not None or ENGINE_TABLE in existing or ENGINE_TABLE.shadow in existing

    def _remove(self, existing: Container[Table]) -> None:
        self._filter.run_each(scripts.removal_with_shadows([ENGINE_TABLE], existing))
        forwarding.disallow_marked_connections(self._mark)
        self._ports = None


def table_script(table: Table, *, ports: Collection[EnginePort], address: str, mark: int) -> str:
    """Return a script that creates the table (pure).

    The kernel routes a loopback address through the uplink only with `route_localnet`, which would open the node's
    loopback services to its neighbours. So the packets of a client at 127.0.0.1 carry the node's `address` while they
    are routed, in both directions, and get their own back afterwards.
    """
    is_marked = f"ct mark & {mark:#x} != 0 ct status dnat"
    set_mark = f"ct state new ct status dnat ip daddr . tcp dport @ports ct mark set ct mark | {mark:#x}"
    from_loopback = "ct original ip saddr 127.0.0.0/8"
    blocks = {
        "set ports": ["type ipv4_addr . inet_service"],
        "set numbers": ["type inet_service"],
        "chain prerouting": ["type filter hook prerouting priority -90; policy accept;", set_mark],
        "chain output": ["type filter hook output priority -90; policy accept;", set_mark],
        "chain forward": [
            "type filter hook forward priority mangle; policy accept;",
            f"{is_marked} tcp flags syn tcp option maxseg size set rt mtu",
        ],
        "chain sources": ["type nat hook postrouting priority 98; policy accept;", f"{is_marked} masquerade"],
    }
    if ":" not in address:
        blocks["chain prerouting"].append(f"ip daddr 127.0.0.0/8 ct direction reply {is_marked} ip daddr set {address}")
        blocks["chain input"] = [
            "type filter hook input priority 110; policy accept;",
            f"{is_marked} ct direction reply {from_loopback} ip daddr set ct original ip saddr",
        ]
        blocks["chain before_dnat"] = [
            "type filter hook output priority -110; policy accept;",
            f"ip saddr 127.0.0.0/8 ct state new tcp dport @numbers ip saddr set {address}",
            f"ip saddr 127.0.0.0/8 ct direction original {is_marked} ip saddr set {address}",
        ]
        blocks["chain output"] += [
            f"ip saddr {address} ct direction original {from_loopback} ip saddr set ct original ip saddr",
            f"{is_marked} tcp flags syn tcp option maxseg size set rt mtu",
        ]
    return scripts.table_definition(table, blocks) + _changes(table, old=(), new=ports)


def _changes(table: Table, *, old: Collection[EnginePort], new: Collection[EnginePort]) -> str:
    before, after = _members(old), _members(new)
    return "".join(
        elements("delete", table, name, sorted(before[name] - after[name]))
        + elements("add", table, name, sorted(after[name] - before[name]))
        for name in after
    )


def _members(ports: Collection[EnginePort]) -> dict[str, set[str]]:
    return {
        "ports": {f"{port.address} . {port.number}" for port in ports},
        "numbers": {str(port.number) for port in ports},
    }
