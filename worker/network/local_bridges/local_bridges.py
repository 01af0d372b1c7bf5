"""The bridges of local networks and containers' ports on them. Methods block: call them from one thread.

A bridge exists while its network has running containers. Its rules are added before it and removed after it.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.kernel.rtnetlink import RetiredLinks, RtnetlinkSocket
from pyswarm.worker.network.firewall.firewall import Firewall
from pyswarm.worker.network.host.forwarding import LocalBridgeFirewalls
from pyswarm.worker.network.host.plan import FAMILIES, IPV4, LOCAL_BRIDGE_GROUP
from pyswarm.worker.network.local_bridges import layout, rules
from pyswarm.worker.network.local_bridges.device import BridgeDevice
from pyswarm.worker.network.local_bridges.layout import PORT_GROUP, BridgePort, LocalNetwork
from pyswarm.worker.network.local_bridges.rules import TABLE, Element
from pyswarm.worker.network.local_bridges.veths import BridgeVeths
from pyswarm.worker.network.repair.owned_tables import OwnedTables, TableScripts
from pyswarm.worker.network.repair.periodic_repair import log_restored, run_all
from pyswarm.worker.network.standalone.sandbox import Sandbox

log = get_logger(__name__)


class LocalBridges:
    """Acts in the namespace of the thread that creates it. `namespaces_directory` has the containers' namespaces."""

    def __init__(
        self,
        packet_filter: PacketFilter,
        firewall: Firewall,
        *,
        mark: int,
        allow_direct_routing: bool,
        namespaces_directory: Path,
        overlay_namespace: Path,
    ) -> None:
        self._firewall = firewall
        self._filter = packet_filter
        self._table_script = partial(rules.table_script, mark=mark, allow_direct_routing=allow_direct_routing)
        self._elements: set[Element] = set()
        self.tables = OwnedTables(packet_filter, [TABLE], self._desired_tables)
        """Once created, the table stays until the next start, because deletion is slow."""
        self._namespaces_directory = namespaces_directory
        self._overlay_namespace = overlay_namespace
        self._other_firewalls = LocalBridgeFirewalls(packet_filter)
        self._rtnl = RtnetlinkSocket()
        self._retired = RetiredLinks(self._rtnl)
        self._bridges: dict[str, BridgeDevice] = {}
        self._veths = BridgeVeths(self._rtnl, self._retired, self._bridges)
        self._ports: dict[str, dict[str, BridgePort]] = {}
        """Keyed by container id and network id."""
        self._port_counts: Counter[str] = Counter()

    def start(self, sandboxes: Collection[Sandbox]) -> None:
        """Take over what a previous worker left for these containers, and remove the rest."""
        ports = [port for sandbox in sandboxes for port in self._ports_of(sandbox).values()]
        links = self._rtnl.links()
        names = {link.alias: link.name for link in links if link.group == LOCAL_BRIDGE_GROUP}
        for port in ports:
            self._record_port(port)
            if (network := port.network).id not in self._bridges:
                self._add_bridge(network, names.get(network.id, ""))
        desired = {port.name for port in ports}
        desired.update(name for device in self._bridges.values() for name in (device.name, device.network.dns_port))
        own_links = (link.name for link in links if link.group in (LOCAL_BRIDGE_GROUP, PORT_GROUP))
        self._retired.delete_together([name for name in own_links if name not in desired])
        self._update_table()
        for bridge in self._bridges.values():
            _log_failure(bridge.converge, network=bridge.network.settings.name)
        complete = {(link.name, link.alias) for link in links}
        for port in ports:
            self._veths.adopt(port)
            if (port.name, port.container_id) not in complete:
                _log_failure(partial(self._veths.create, port), container=port.container_id)
        self._update_firewalls()

    def put(self, sandbox: Sandbox, *, adds_links: bool) -> None:
        """Give a container the ports and default routes of `sandbox`. Without `adds_links`, only change and remove."""
        desired = self._ports_of(sandbox)
        for network_id, old in list(self._ports.get(sandbox.id, {}).items()):
            if (new := desired.get(network_id)) is None or new.attachment != old.attachment:
                self._remove(old, has_exited=False)
            elif new != old:
                self._veths.move_default_routes(old, new)
                self._ports[sandbox.id][network_id] = new
        for network_id, port in desired.items() if adds_links else ():
            if network_id not in self._ports.get(sandbox.id, ()):
                self._add(port)

    def remove(self, container_id: str) -> None:
        """Remove the ports of a container that has exited."""
        for port in list(self._ports.get(container_id, {}).values()):
            self._remove(port, has_exited=True)

    def resync(self, *, have_rules_changed: bool) -> None:
        """Restore what other programs have removed or changed. A failing step does not block the others."""
        run_all(
            partial(self.tables.resync, have_rules_changed=have_rules_changed),
            *(partial(_restore, bridge) for bridge in self._bridges.values()),
            partial(self._update_firewalls, have_rules_changed=have_rules_changed),
            self._veths.restore,
            self._retired.sweep,
        )

    def remove_everything(self) -> None:
        for container_id in list(self._ports):
            self.remove(container_id)
        self._retired.sweep()
        self.tables.rewrite()
        self._other_firewalls.remove_rules()

    def close(self) -> None:
        self._veths.close()
        self._rtnl.close()

    def _ports_of(self, sandbox: Sandbox) -> Mapping[str, BridgePort]:
        ports = layout.ports_of(sandbox, self._namespaces_directory / sandbox.id)
        return {port.attachment.network_id: port for port in ports}

    def _add(self, port: BridgePort) -> None:
        network = port.network
        self._record_port(port)
        try:
            if network.id not in self._bridges:
                bridge = self._add_bridge(network, "")
                self._update_table()
                bridge.converge()
                self._update_firewalls()
            self._veths.create(port)
        except BaseException:
            self._remove(port, has_exited=False)
            raise

    def _record_port(self, port: BridgePort) -> None:
        self._ports.setdefault(port.container_id, {})[port.attachment.network_id] = port
        self._port_counts[port.attachment.network_id] += 1

    def _remove(self, port: BridgePort, *, has_exited: bool) -> None:
        network_id = port.attachment.network_id
        self._veths.remove(port, has_exited=has_exited)
        del self._ports[port.container_id][network_id]
        if not self._ports[port.container_id]:
            del self._ports[port.container_id]
        self._port_counts -= Counter([network_id])
        if network_id not in self._port_counts and (bridge := self._bridges.pop(network_id, None)) is not None:
            bridge.retire(self._retired)
            self._update_table()
            self._update_firewalls()

    def _add_bridge(self, network: LocalNetwork, existing_name: str) -> BridgeDevice:
        name = existing_name or network.options.name or network.default_name
        is_taken = any(other.name == name for other in self._bridges.values()) or self._rtnl.state(name) is not None
        if is_taken and not existing_name and name != network.default_name:
            # Earlier releases stored the option without using it, and such a network has to keep working.
            log.warning(
                "the name of a network's bridge is taken by another interface: using the default name",
                network=network.settings.name,
                taken=name,
                bridge=network.default_name,
            )
            name = network.default_name
        bridge = BridgeDevice(self._rtnl, network, name, overlay_namespace=self._overlay_namespace)
        self._bridges[network.id] = bridge
        return bridge

    def _update_table(self) -> None:
        desired = {item for bridge in self._bridges.values() for item in rules.elements_of(bridge.network, bridge.name)}
        previous, self._elements = self._elements, desired
        self.tables.needs_rewrite |= bool(desired) and not self.tables.existing
        script = rules.change(TABLE, removed=previous - desired, added=desired - previous)
        self.tables.change(partial(self._filter.run_each, script))

    def _desired_tables(self) -> TableScripts:
        if not self._elements:
            return {}
        self._firewall.restore_table()
        return {TABLE: lambda table: self._table_script(table, self._elements)}

    def _update_firewalls(self, *, have_rules_changed: bool = False) -> None:
        bridges = self._bridges.values()
        self._firewall.protect_bridges([bridge.index for bridge in bridges if bridge.index])
        families = FAMILIES if any(bridge.network.settings.subnet6 for bridge in bridges) else (IPV4,)
        self._other_firewalls.update([bridge.name for bridge in bridges], families, recheck=have_rules_changed)


def _restore(bridge: BridgeDevice) -> None:
    log_restored(bridge.converge(), network=bridge.network.settings.name)


def _log_failure(step: Callable[[], object], **subject: str) -> None:
    """One network or container must not keep the worker from starting. The periodic check tries again."""
    try:
        step()
    except (SwarmError, OSError) as error:
        log.warning("failed to set up a local network's link", reason=str(error), **subject)
