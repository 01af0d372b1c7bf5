"""The kernel state of the host side of a node's network, changed in the required order.

Its parts are the default bridge, its rules, the bridges of local networks, the mesh and conntrack. Methods block
briefly: host_network.py calls them from one thread. Addresses are not allocated here.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.proto.model.spec import without_privacy
from pyswarm.worker.kernel import dumps, sysctls
from pyswarm.worker.kernel.nft_monitor import MonitoredPacketFilter
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket
from pyswarm.worker.network.firewall.firewall import Firewall, FirewallSettings
from pyswarm.worker.network.firewall.metadata import MetadataGrant
from pyswarm.worker.network.firewall.private_ports import PrivateAccess, PrivatePorts
from pyswarm.worker.network.firewall.rules import TABLE as FIREWALL_TABLE
from pyswarm.worker.network.host import isolation, listeners, nat64
from pyswarm.worker.network.host.bridge import Bridge
from pyswarm.worker.network.host.bridge_rules import TABLES as BRIDGE_TABLES
from pyswarm.worker.network.host.bridge_rules import BridgeRules, SetMember
from pyswarm.worker.network.host.forwarding_probe import ForwardingProbe
from pyswarm.worker.network.host.isolation import IsolatedContainer
from pyswarm.worker.network.host.joining import AttachOptions
from pyswarm.worker.network.host.plan import (
    ACCESS_TABLES,
    IPV4,
    IPV6,
    LOCAL_BRIDGE_GROUP,
    LOCAL_BRIDGES_TABLE,
    PROXIES,
    TRANSLATED,
    host_link,
)
from pyswarm.worker.network.host.ports import Port, PortTargets, Redirects, opened
from pyswarm.worker.network.host.stale_flows import TrackedFlows
from pyswarm.worker.network.mesh.mesh import Mesh
from pyswarm.worker.network.mesh.rules import TABLES as MESH_TABLES
from pyswarm.worker.network.model.container_links import Ports
from pyswarm.worker.network.model.views import Changes, Views
from pyswarm.worker.network.repair.periodic_repair import log_restored, run_all
from pyswarm.worker.network.standalone.host_access import HostAccess
from pyswarm.worker.network.standalone.sandbox import Sandbox

if TYPE_CHECKING:
    from pyswarm.worker.network.local_bridges.local_bridges import LocalBridges
_NO_PORTS: PortTargets = frozenset()


class HostSettings(NamedTuple):
    """If `subnet` is None, one that shadows no route is chosen. `mark` is the mesh's bit, as a mask.

    Without `publishes_ipv6`, only the ports of tasks that have IPv6 are open for it.
    """

    namespaces_directory: Path
    subnet: IPv4Network | None
    resolver_file: Path
    data_path: DataPath
    mark: int
    firewall: FirewallSettings
    overlay_namespace: Path
    publishes_ipv6: bool


class AttachedTask(NamedTuple):
    """An attached task. `address` is "" if it has no link."""

    address: str
    options: AttachOptions

    def port_targets(self, ports: Ports, *, publishes_ipv6: bool) -> PortTargets:
        if not self.address:
            return _NO_PORTS
        ports = [(without_privacy(protocol), published, target) for protocol, published, target in ports]
        translatable = [port for port in ports if publishes_ipv6 and port[0] in nat64.PROTOCOLS]
        targets = opened(ports, self.address, has_ipv6=self.options.has_ipv6)
        return targets | opened(translatable, self.address, has_ipv6=True)

    def set_members(self, targets: PortTargets) -> frozenset[SetMember]:
        """Return the task's entries in the sets of plan.py while these targets are open."""
        addresses = {port.family: target.address for port, target in targets}
        members = [SetMember(family, PROXIES, ip) for family, ip in addresses.items() if self.options.is_proxy]
        if self.needs_nat64(targets):
            members.append(SetMember(IPV6, TRANSLATED, addresses[IPV6]))
        return frozenset(members)

    def needs_nat64(self, targets: PortTargets) -> bool:
        return not self.options.has_ipv6 and any(port.family == IPV6 for port, _ in targets)

    def isolation(self, task_id: str) -> IsolatedContainer | None:
        if not self.options.is_isolated:
            return None
        options = self.options
        return isolation.validate(
            IsolatedContainer(host_link(task_id), self.address, options.allows_egress, options.hardware_address)
        )


class HostSide:
    """Acts in the namespace of the thread that creates it."""

    def __init__(self, settings: HostSettings) -> None:
        self._filter = MonitoredPacketFilter()
        run = settings.namespaces_directory.parent
        self._firewall = Firewall(self._filter, settings.firewall, run=run, mark=settings.mark)
        self.bridge = Bridge(settings.namespaces_directory, settings.subnet)
        self._rules = BridgeRules(
            self._filter,
            subnets=self._subnets,
            resolver_file=settings.resolver_file,
            node_address=settings.data_path.address,
        )
        self._flows = TrackedFlows()
        self.mesh = Mesh(
            self.bridge.rtnl,
            self._filter,
            self._flows,
            self._rules.open_ports,
            data_path=settings.data_path,
            mark=settings.mark,
            subnets=self._subnets,
            publishes_ipv6=settings.publishes_ipv6,
            observe_forwarding=self._firewall.observe_forwarding,
            overlay_namespace=settings.overlay_namespace,
        )
        self.host_access = HostAccess(self._filter, self._flows, self._firewall)
        self.forwarding = ForwardingProbe(self.bridge.rtnl, self._filter)
        self._settings = settings
        self._local_bridges: LocalBridges | None = None
        self._private_ports = PrivatePorts()
        self._opened: dict[str, PortTargets] = {}
        self._proxy_tasks: set[str] = set()
        self._data_address = settings.data_path.address
        self._last_opened: dict[str, PortTargets] = {}
        """Kept until the task is detached, because connections to it outlast its open ports."""
        self._checked_generation = 0
        """The generation of the host's ruleset that is known to let containers' packets through."""

    @property
    def local_bridges(self) -> "LocalBridges":
        """Imported and created on first use: a node without local networks needs none of its sockets."""
        if self._local_bridges is None:
            from pyswarm.worker.network.local_bridges.local_bridges import LocalBridges

            self._local_bridges = LocalBridges(
                self._filter,
                self._firewall,
                mark=self._settings.mark,
                allow_direct_routing=self._settings.firewall.allow_direct_routing,
                namespaces_directory=self._settings.namespaces_directory,
                overlay_namespace=self._settings.overlay_namespace,
            )
        return self._local_bridges

    def problems(self) -> tuple[NetworkTrouble, ...]:
        """Return why published ports are not served here. Unlike the other methods, any thread may call it."""
        blocked = self.forwarding.blocked
        return (*self.mesh.problems, *self._rules.problems(), *(() if all(blocked) else blocked.problems()))

    def start(self, members: Mapping[str, AttachedTask], ports: Mapping[str, Ports], views: Views) -> None:
        """Take over the previous worker's tasks and their open ports. Its mesh still forwards according to `views`."""
        self._private_ports.converge(views)
        for task_id, task_ports in ports.items():
            self._private_ports.set_task(task_id, task_ports)
        self._restrict_ports()
        self._firewall.converge(self.bridge.subnets)
        has_kernel_ipv6 = sysctls.has_ipv6()  # the machine may since have booted without IPv6
        members = {id: member for id, member in members.items() if has_kernel_ipv6 or not member.options.has_ipv6}
        self._opened = {
            task_id: members[task_id].port_targets(ports[task_id], publishes_ipv6=self._settings.publishes_ipv6)
            for task_id in members.keys() & ports.keys()
        }
        translated = [task_id for task_id, targets in self._opened.items() if members[task_id].needs_nat64(targets)]
        has_ipv6 = bool(translated) or any(member.address and member.options.has_ipv6 for member in members.values())
        if has_ipv6:
            self._ensure_ipv6_gateway()
        self._last_opened = dict(self._opened)
        self._proxy_tasks = {task_id for task_id in self._opened if members[task_id].options.is_proxy}
        self._update_proxy_ports()
        isolated = {task_id: rules for task_id, member in members.items() if (rules := member.isolation(task_id))}
        set_members = {task_id: members[task_id].set_members(targets) for task_id, targets in self._opened.items()}
        self._rules.start(_NO_PORTS.union(*self._opened.values()), isolated, set_members, has_ipv6=has_ipv6)
        self.bridge.repair()
        for task_id, member in members.items():
            self.bridge.adopt(task_id, member.address, member.options)
        for task_id in translated:
            self.bridge.veths.enable_nat64(host_link(task_id))
        self._flush_stale_flows(self._rules.open_ports.counts())

    def start_standalone(self, sandboxes: Collection[Sandbox]) -> None:
        """Take over the local bridges and the published ports of these standalone containers."""
        if (
            any(link.is_node_local for sandbox in sandboxes for link in sandbox.attachments)
            or _has_local_network_state()
        ):
            self.local_bridges.start(sandboxes)
        self.host_access.start(sandboxes)

    def attach(self, task_id: str, member: AttachedTask, *, is_changed: bool) -> None:
        """Attach a task, installing its isolation rules first. With `is_changed`, its old veth pair is replaced."""
        if is_changed:
            self.bridge.delete_veth(task_id)
        if member.address and member.options.has_ipv6:
            self._ensure_ipv6_gateway()
            self._rules.ensure_ipv6()
        self._rules.set_isolation(task_id, member.isolation(task_id))
        self.bridge.attach(task_id, member.address, member.options)

    def check(self, ports: Ports) -> None:
        """Raise AlreadyExists if a host process uses one of the ports that are not open yet.

        This neither blocks nor changes anything, so the event loop may call it.
        """
        for protocol, number, _ in ports:
            port = Port(IPV4, without_privacy(protocol), number)
            if not self._rules.open_ports.targets(port):
                listeners.probe(port.unbound.protocol, number, port.loopback_address)

    def open(self, task_id: str, member: AttachedTask, ports: Ports) -> None:
        """Set a task's open ports to exactly these."""
        desired = member.port_targets(ports, publishes_ipv6=self._settings.publishes_ipv6)
        if member.needs_nat64(desired):
            self._ensure_ipv6_gateway()
            self._rules.ensure_ipv6()
            self.bridge.veths.enable_nat64(host_link(task_id))
        if self._private_ports.set_task(task_id, ports):
            self._restrict_ports()
        if member.options.is_proxy:
            self._proxy_tasks.add(task_id)
        self._set_targets(task_id, desired, member.set_members(desired))

    def close_ports(self, task_id: str) -> None:
        self._proxy_tasks.discard(task_id)
        self._set_targets(task_id, _NO_PORTS, frozenset())
        if self._private_ports.set_task(task_id, ()):
            self._restrict_ports()

    def converge(self, views: Views) -> None:
        """Do a full resync of the mesh and the private ports with `views`."""
        self._private_ports.converge(views)
        self._change_mesh(partial(self.mesh.converge, views))

    def follow(self, views: Views, changes: Changes) -> None:
        """Apply `changes`, which led to `views`."""
        if self._private_ports.follow(views, changes):
            self._change_mesh(partial(self.mesh.follow, views, changes))
        else:
            self.mesh.follow(views, changes)

    def _change_mesh(self, change: Callable[[], None]) -> None:
        """Keep the ports private that are so before or after the change, until the mesh has made it."""
        before, after = self._firewall.private_access, self._private_ports.access()
        both = PrivateAccess(before.ports | after.ports, before.node_addresses | after.node_addresses)
        self._firewall.restrict_ports(both)
        change()
        self._firewall.restrict_ports(after)

    def _restrict_ports(self) -> None:
        self._firewall.restrict_ports(self._private_ports.access())

    def _set_targets(self, task_id: str, desired: PortTargets, set_members: frozenset[SetMember]) -> None:
        previous = self._opened.pop(task_id, _NO_PORTS)
        if desired:
            self._opened[task_id] = self._last_opened[task_id] = desired
        removed, added = previous - desired, desired - previous
        if not removed and not added:
            return
        self._update_proxy_ports()
        targets = self._rules.open_ports.targets
        # The mesh stops routing connections to this node before a port is closed, and starts only once it is open.
        remaining = {port: len(targets(port)) for port, _ in removed}
        for port, _ in removed:
            remaining[port] -= 1
        self.mesh.set_local_tasks(remaining)
        self._rules.change_ports(task_id, removed=removed, added=added, set_members=set_members)
        self.mesh.set_local_tasks({port: len(targets(port)) for port, _ in added})
        self._flush_stale_flows({port for port, _ in removed | added})

    def _update_proxy_ports(self) -> None:
        opened_by_proxies = (self._opened.get(task_id, _NO_PORTS) for task_id in self._proxy_tasks)
        self.mesh.set_proxy_ports(frozenset(port for targets in opened_by_proxies for port, _ in targets))

    def set_metadata_grants(self, grants: Collection[MetadataGrant]) -> None:
        self._firewall.set_metadata_grants(grants)

    def redirect_loopback6(self, redirects: Redirects) -> None:
        changed = self._rules.set_redirects(redirects)
        udp_ports = [Port(IPV6, protocol, number) for protocol, number in changed if protocol == "udp"]
        self._flows.delete_flows(udp_ports, lambda _, flow: flow.address == "::1")

    def detach(self, task_id: str) -> None:
        self.close_ports(task_id)
        self.bridge.detach(task_id)
        self._rules.set_isolation(task_id, None)
        self._flows.delete_connections_to(self._last_opened.pop(task_id, _NO_PORTS))

    def release_unused_subnets(self, addresses: Collection[str]) -> None:
        if self.bridge.release_unused_subnets(addresses):
            self._firewall.converge(self.bridge.subnets)
            self._rules.tables.rewrite()

    def resync(self) -> None:
        """Restore what other programs have removed or changed. A failing step does not block the others."""
        run_all(
            self._restore_firewall_and_bridge,
            self._rewrite_changed_tables,
            self._restore_rules,
            partial(self.bridge.restore_uplink_forwarding, self._data_address),
            self.bridge.veths.restore,
            self.bridge.sweep,
            self._filter.release_idle_cache,
        )

    def _restore_firewall_and_bridge(self) -> None:
        self._firewall.converge(self.bridge.subnets)  # first: it has to see whether forwarding is disabled
        self.bridge.repair()
        self._firewall.converge(self.bridge.subnets)  # a new bridge needs its tc filter

    def _rewrite_changed_tables(self) -> None:
        """If a rewrite fails, the table's owner retries it at the next check."""
        changes = self._filter.take_foreign_changes()
        self.forwarding.note_changes(changes)
        if changes.may_affect(MESH_TABLES):
            self.mesh.invalidate()
        steps: list[Callable[[], None]] = []
        if changes.may_affect([FIREWALL_TABLE]):
            self._firewall.invalidate()
            steps.append(partial(self._firewall.converge, self.bridge.subnets))
        if changes.may_affect(BRIDGE_TABLES):
            steps += [self._rules.tables.rewrite, lambda: self._flush_stale_flows(self._rules.open_ports.counts())]
        if changes.may_affect(ACCESS_TABLES):
            steps.append(self.host_access.tables.rewrite)
        if changes.may_affect([LOCAL_BRIDGES_TABLE]) and self._local_bridges is not None:
            steps.append(self._local_bridges.tables.rewrite)
        run_all(*steps)
        tables = (FIREWALL_TABLE, *BRIDGE_TABLES, *ACCESS_TABLES, LOCAL_BRIDGES_TABLE, *MESH_TABLES)
        log_restored(changes.describe(tables))

    def _restore_rules(self) -> None:
        generation = self._filter.generation()
        have_rules_changed = generation != self._checked_generation
        if self._rules.resync(have_rules_changed=have_rules_changed):
            self._flush_stale_flows(self._rules.open_ports.counts())
        parts = [part for part in (self.mesh, self._local_bridges, self.host_access.tables) if part is not None]
        run_all(*(partial(part.resync, have_rules_changed=have_rules_changed) for part in parts))
        self._checked_generation = generation

    def remove_everything(self) -> None:
        self.mesh.remove_everything()
        self.host_access.start(())
        self.local_bridges.remove_everything()
        self._rules.remove_everything()
        self.bridge.remove()
        self._firewall.remove()

    def close(self) -> None:
        if self._local_bridges is not None:
            self._local_bridges.close()
        for part in (self._flows, self.bridge, self._firewall, self._filter):
            part.close()

    def _ensure_ipv6_gateway(self) -> None:
        self.bridge.ensure_ipv6()
        self._firewall.observe_forwarding()

    def _subnets(self) -> frozenset[IPv4Network]:
        return self.bridge.subnets

    def _flush_stale_flows(self, ports: Collection[Port]) -> None:
        self._flows.flush_stale_udp(ports, self._rules.open_ports, self.bridge.subnets)


def _has_local_network_state() -> bool:
    """Whether a previous worker left links or rules of local networks in the kernel."""
    with RtnetlinkSocket() as rtnl:
        links = rtnl.links()
    has_links = any(link.group == LOCAL_BRIDGE_GROUP for link in links)
    return has_links or LOCAL_BRIDGES_TABLE in dumps.tables()
