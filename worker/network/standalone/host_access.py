"""Maintain the DNAT tables of standalone containers' published ports. Methods block: call them from one thread."""

from collections.abc import Collection, Iterable
from functools import cache, partial

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import Internal
from pyswarm.worker.kernel import dumps, scripts
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.network.firewall.firewall import Firewall
from pyswarm.worker.network.host import listeners
from pyswarm.worker.network.host.plan import ACCESS_TABLES, FAMILIES
from pyswarm.worker.network.host.stale_flows import TrackedFlows
from pyswarm.worker.network.standalone import access_rules as rules
from pyswarm.worker.network.standalone.access_rules import ContainerAccess
from pyswarm.worker.network.standalone.sandbox import Sandbox

log = get_logger(__name__)

_NO_ACCESS = ContainerAccess()


class HostAccess:
    """The tables are created when a container first needs them, and stay until the next start."""

    def __init__(self, packet_filter: PacketFilter, flows: TrackedFlows, firewall: Firewall) -> None:
        self._firewall = firewall
        self._filter = packet_filter
        self._flows = flows
        self._by_container: dict[str, ContainerAccess] = {}
        self._tables: set[scripts.Table] = set()
        self._needs_rewrite = False
        self._rule_counts = dumps.RuleCounts()

    def start(self, sandboxes: Iterable[Sandbox]) -> None:
        """Replace all access rules by those of these containers, without interrupting traffic."""
        access = {sandbox.id: rules.access_of(sandbox) for sandbox in sandboxes}
        self._by_container = {id: ports for id, ports in access.items() if ports != _NO_ACCESS}
        self._update_firewall()
        self.rewrite()

    def put(self, id: str, desired: ContainerAccess = _NO_ACCESS) -> None:
        """Replace one container's access rules."""
        previous = self._by_container.pop(id, _NO_ACCESS)
        if desired != _NO_ACCESS:
            self._by_container[id] = desired
        if previous == desired:
            return
        if previous.bound_ports != desired.bound_ports:
            self._update_firewall()
        self._change(previous.entries - desired.entries, desired.entries - previous.entries)
        # Only the first packet is DNATed: a client that keeps sending would never reach the port's new owner.
        is_local = cache(listeners.is_local_address)
        toggled = [port for port, _ in previous.opened ^ desired.opened if port.protocol == "udp"]
        self._flows.delete_flows(toggled, lambda _, entry: is_local(entry.address))
        # A tracked connection would lead to the next container at that address, whether it publishes the port or not.
        self._flows.delete_connections_to(previous.opened - desired.opened)

    def resync(self, *, have_rules_changed: bool) -> None:
        """Restore what other programs have removed."""
        if self._needs_rewrite or (have_rules_changed and not self._rule_counts.is_intact()):
            self.rewrite()

    def _update_firewall(self) -> None:
        self._firewall.protect_ports([port for access in self._by_container.values() for port in access.bound_ports])

    def _change(self, removed: Collection[rules.Entry], added: Collection[rules.Entry]) -> None:
        if not self._needs_rewrite and all(rules.table_of(entry.family) in self._tables for entry in added):
            try:
                if script := rules.change(removed=removed, added=added):
                    self._filter.run(script)
            except Internal as error:
                log.warning("failed to update the rules for containers' ports: rewriting them", reason=str(error))
            else:
                return
        self.rewrite()

    def rewrite(self) -> None:
        self._needs_rewrite = True
        entries = [entry for access in self._by_container.values() for entry in access.entries]
        families = [family for family in FAMILIES if any(entry.family == family for entry in entries)]
        self._tables, existing = set(map(rules.table_of, families)), dumps.tables()
        steps = [
            scripts.removal_with_shadows([table for table in ACCESS_TABLES if table not in self._tables], existing)
        ]
        for family in families:
            table_script = partial(rules.table_script, family=family, entries=entries)
            steps += scripts.replacement(rules.table_of(family), table_script, existing)
        for step in filter(None, steps):
            self._filter.run(step)
        self._needs_rewrite, self._rule_counts = False, dumps.RuleCounts(self._tables)
