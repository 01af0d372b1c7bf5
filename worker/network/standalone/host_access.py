"""Maintain the DNAT tables of standalone containers' published ports. Methods block: call them from one thread."""

from collections.abc import Iterable
from functools import cache, partial

from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.network.firewall.firewall import Firewall
from pyswarm.worker.network.host import listeners
from pyswarm.worker.network.host.plan import ACCESS_TABLES, FAMILIES
from pyswarm.worker.network.host.stale_flows import TrackedFlows
from pyswarm.worker.network.repair.owned_tables import OwnedTables, TableScripts
from pyswarm.worker.network.standalone import access_rules as rules
from pyswarm.worker.network.standalone.access_rules import ContainerAccess
from pyswarm.worker.network.standalone.sandbox import Sandbox

_NO_ACCESS = ContainerAccess()


class HostAccess:
    """The tables are created when a container first needs them, and stay until the next start."""

    def __init__(self, packet_filter: PacketFilter, flows: TrackedFlows, firewall: Firewall) -> None:
        self._firewall = firewall
        self._filter = packet_filter
        self._flows = flows
        self._by_container: dict[str, ContainerAccess] = {}
        self.tables = OwnedTables(packet_filter, ACCESS_TABLES, self._desired_tables)

    def start(self, sandboxes: Iterable[Sandbox]) -> None:
        """Replace all access rules by those of these containers, without interrupting traffic."""
        access = {sandbox.id: rules.access_of(sandbox) for sandbox in sandboxes}
        self._by_container = {id: ports for id, ports in access.items() if ports != _NO_ACCESS}
        self._update_firewall()
        self.tables.rewrite()

    def put(self, id: str, desired: ContainerAccess = _NO_ACCESS) -> None:
        """Replace one container's access rules."""
        previous = self._by_container.pop(id, _NO_ACCESS)
        if desired != _NO_ACCESS:
            self._by_container[id] = desired
        if previous == desired:
            return
        if previous.bound_ports != desired.bound_ports:
            self._update_firewall()
        removed, added = previous.entries - desired.entries, desired.entries - previous.entries
        self.tables.needs_rewrite |= any(rules.table_of(entry.family) not in self.tables.existing for entry in added)
        self.tables.change(partial(self._filter.run_each, rules.change(removed=removed, added=added)))
        # Only the first packet is DNATed: a client that keeps sending would never reach the port's new owner.
        is_local = cache(listeners.is_local_address)
        toggled = [port for port, _ in previous.opened ^ desired.opened if port.protocol == "udp"]
        self._flows.delete_flows(toggled, lambda _, entry: is_local(entry.address))
        # A tracked connection would lead to the next container at that address, whether it publishes the port or not.
        self._flows.delete_connections_to(previous.opened - desired.opened)

    def _update_firewall(self) -> None:
        self._firewall.protect_ports([port for access in self._by_container.values() for port in access.bound_ports])

    def _desired_tables(self) -> TableScripts:
        entries = [entry for access in self._by_container.values() for entry in access.entries]
        families = [family for family in FAMILIES if any(entry.family == family for entry in entries)]
        return {
            rules.table_of(family): partial(rules.table_script, family=family, entries=entries) for family in families
        }
