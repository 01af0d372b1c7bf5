"""The async interface to the host side of the network: attach a task, publish and unpublish its ports, detach it.

Everything derives from the attachments (stored in a file, so that they survive a restart), the published ports of
running tasks, and the view of the mesh. All kernel work is serialized on one thread (host_side.py).
"""

import asyncio
import ipaddress
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.errors import InvalidArgument, SwarmError
from pyswarm.proto.model.networks import DataPath, MetadataAccess, NetworkTrouble
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.firewall.firewall import DEFAULT_FIREWALL, FirewallSettings
from pyswarm.worker.network.firewall.metadata import MetadataGrant
from pyswarm.worker.network.host import nat64
from pyswarm.worker.network.host.ipam import address6_of, claim, gateway_of
from pyswarm.worker.network.host.joining import DEFAULT_OPTIONS, AttachOptions
from pyswarm.worker.network.host.listeners import loopback6_listening_ports
from pyswarm.worker.network.host.ports import Redirects, check_ports
from pyswarm.worker.network.mesh.engine_ports import engine_port_of, has_engine_shares
from pyswarm.worker.network.mesh.engine_prober import EngineProber
from pyswarm.worker.network.model.container_links import Ports
from pyswarm.worker.network.model.views import Changes, Views
from pyswarm.worker.network.node.addresses import Addresses
from pyswarm.worker.network.node.host_side import AttachedTask, HostSettings, HostSide
from pyswarm.worker.network.repair.periodic_repair import RepairFailures, repair_periodically
from pyswarm.worker.network.standalone.access_rules import ContainerAccess
from pyswarm.worker.network.standalone.sandbox import Sandbox

__all__ = ["DEFAULT_OPTIONS", "AttachOptions", "Attachment", "NodeNetwork", "Ports"]

log = get_logger(__name__)

T = TypeVar("T")

_NO_VIEWS = Views()

RESYNC_SECONDS = 4.0
"""How often to check whether other programs changed the host's rules; damage must be repaired within five seconds."""

FORWARDING_CHECK_SECONDS = 5.0
"""Longer than RESYNC_SECONDS, so that our rules in other firewalls are restored between two probes."""


class Attachment(Struct, frozen=True):
    """A task's attachment to the host: its address, its namespace, and the node's address as seen from there.

    Both addresses are "" if it has no link to the gateway.
    """

    address: str
    namespace: Path
    gateway: str


class NodeNetwork:
    """Implements `views.Follower`. Without a `data_path`, the node does not take part in the mesh."""

    def __init__(
        self,
        *,
        state_file: Path | None,
        namespaces_directory: Path,
        subnet: str | None = None,
        resolver_file: Path = Path("/etc/resolv.conf"),
        data_path: DataPath | None = None,
        mark_bit: int = DEFAULT_SETTINGS.mesh_mark_bit,
        firewall: FirewallSettings = DEFAULT_FIREWALL,
        overlay_namespace: Path | None = None,
        publishes_ipv6: bool = False,
    ) -> None:
        self.publishes_ipv6 = publishes_ipv6
        self.failures = RepairFailures()
        self.has_changed = asyncio.Event()
        """Set after all kernel work, which may have changed `served_ports`."""
        network = _parse_subnet(subnet) if subnet is not None else None
        overlay = overlay_namespace or namespaces_directory.with_name("overlay")
        self._settings = HostSettings(
            namespaces_directory,
            network,
            resolver_file,
            data_path or DataPath(),
            1 << mark_bit,
            firewall,
            overlay,
            publishes_ipv6,
        )
        self._addresses = Addresses(state_file)
        self._published: dict[str, Ports] = {}
        self._metadata_grants: dict[str, MetadataGrant] = {}
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="network")
        self._host_side: HostSide | None = None
        self._is_started = False
        self._views: Views | None = None
        """The latest views, if any. The mesh is not set up until `start` has provided the locally open ports."""
        self._reached: frozenset[int] | None = None
        self._unreachable: frozenset[int] = frozenset()
        self._engine_prober: EngineProber | None = None
        self._has_engine_changes = asyncio.Event()

    @classmethod
    def of_node(
        cls, paths: NodePaths, settings: NodeSettings, data_path: DataPath | None = None, *, has_tasks: bool = True
    ) -> "NodeNetwork":
        return cls(
            state_file=paths.network_file if has_tasks else None,
            namespaces_directory=paths.run / "netns",
            subnet=settings.subnet or None,
            data_path=data_path,
            mark_bit=settings.mesh_mark_bit,
            firewall=FirewallSettings(settings.allow_direct_routing, settings.ip_forward_no_drop),
            overlay_namespace=paths.overlay_namespace,
            publishes_ipv6=has_tasks and settings.publish_ipv6 and nat64.is_available(),
        )

    def update_proxy_options(self, task_id: str) -> None:
        """Before `start`: apply this worker's settings to a running task of the proxy, which keeps its veth pair."""
        previous = self._addresses.options_of(task_id)
        options = replace(previous, is_proxy=True, has_ipv6=self.publishes_ipv6)
        if task_id in self._addresses.held and options != previous:
            self._addresses.assign(task_id, self.address_of(task_id), options)

    async def start(
        self, expected: Mapping[str, Ports], sandboxes: Collection[Sandbox] = (), *, stored_views: Views = _NO_VIEWS
    ) -> None:
        """Create the bridge, keep the `expected` tasks (open ports by id) and the `sandboxes`, and remove the rest.

        The rules are replaced by ones with the same ports, so a restart of the worker interrupts no traffic. The
        `stored_views` say which of the mesh's ports stay private until the first `converge`.
        """
        for sandbox in sandboxes:
            self._addresses.assign(sandbox.id, sandbox.address, sandbox.attach_options)
        members = {task_id: self._member(task_id) for task_id in self._addresses.held}
        self._published = {task_id: ports for task_id, ports in expected.items() if ports and task_id in members}
        # Do this first, so that the new firewall protects the same addresses as the previous worker's.
        await self._run(lambda: self._recreate_host_side().start_standalone(sandboxes))
        await self._run(lambda: self._side.start(members, expected, self._views or stored_views))
        self._is_started = True
        if (views := self._views) is not None:
            try:
                await self._run(lambda: self._side.converge(views))
            except (SwarmError, OSError) as error:  # the next resync retries
                log.warning("failed to check or restore the node's rules", reason=str(error))
        await self._detach_all_except({*expected, *(sandbox.id for sandbox in sandboxes)})

    async def run(self) -> None:
        """Restore the rules and the mesh periodically, and probe the nodes that use Docker Engine, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._probe_engine_nodes(group), name="probe-engine-nodes")
            if self._settings.data_path.address:  # outside a cluster, there is no one to report to
                checks = repair_periodically(
                    self.check_forwarding, interval_seconds=FORWARDING_CHECK_SECONDS, part="packet forwarding"
                )
                group.create_task(checks, name="check-forwarding")
            await repair_periodically(
                self.resync, interval_seconds=RESYNC_SECONDS, part="the host's network", failures=self.failures
            )

    async def resync(self) -> None:
        """Immediately restore what other programs have removed. Raises SwarmError or OSError."""
        if self._is_started:
            await self._run(self._side.resync)

    async def check_forwarding(self) -> None:
        """Probe the host's other firewalls if they have changed. Raises SwarmError or OSError."""
        if self._is_started:
            await asyncio.wrap_future(self._thread.submit(self._side.forwarding.check, self._side.bridge.subnet))

    def forwarding_failures(self) -> tuple[NetworkTrouble, ...]:
        """Return why the node forwards nothing. One blocked direction may be intended, and is only in `problems`."""
        if self._is_started and all(blocked := self._side.forwarding.blocked):
            return blocked.problems()
        return ()

    async def attach(self, task_id: str, options: AttachOptions = DEFAULT_OPTIONS) -> Attachment:
        """Give a task its namespace and address; a repeated call returns the same ones, even with other `options`."""
        bridge = self._side.bridge
        previous = self._member(task_id) if task_id in self._addresses.held else None
        address = previous.address if previous is not None and options.link else ""
        # The subnet may have changed since the machine rebooted.
        if options.link and (not address or bridge.subnet_of(address) is None):
            address = claim(bridge.subnet, self._addresses.held)
        member = AttachedTask(address, options)
        member.isolation(task_id)  # validate before storing anything that a later start would reject
        if member != previous:
            self._addresses.assign(task_id, address, options)
        is_changed = previous is not None and _veth_identity(previous) != _veth_identity(member)
        try:
            await self._run(lambda: self._side.attach(task_id, member, is_changed=is_changed))
        except BaseException:
            await self.detach(task_id)
            raise
        if is_changed and (ports := self._published.get(task_id)):
            await self._run(lambda: self._side.open(task_id, member, ports))
        return Attachment(address, self.namespace_of(task_id), self.gateway if address else "")

    def address_of(self, task_id: str) -> str:
        return self._addresses.held[task_id]

    @property
    def gateway(self) -> str:
        """The node's address on the bridge, after `start`."""
        return gateway_of(self._side.bridge.subnet)

    def bridge_address_of(self, task_id: str) -> tuple[str, int, AttachOptions] | None:
        """Return a container's bridge address, prefix length and attachment options, or None if it has no address."""
        address = self._addresses.held.get(task_id)
        subnet = self._side.bridge.subnet_of(address) if address else None
        return (address, subnet.prefixlen, self._addresses.options_of(task_id)) if address and subnet else None

    def namespace_of(self, task_id: str) -> Path:
        """Return the path of a task's namespace while it is attached."""
        return self._settings.namespaces_directory / task_id

    async def check(self, ports: Ports) -> None:
        """Raise AlreadyExists when another process of the machine uses one of the ports. Opens nothing."""
        check_ports(ports)
        if ports:
            # Not in the thread, which may be busy with the conntrack entries of the task that this one replaces.
            self._side.check(ports)

    async def publish(self, task_id: str, ports: Ports) -> None:
        """Open a running task's ports. Raises AlreadyExists when another process of the machine uses one."""
        check_ports(ports)
        member = self._member(task_id)
        if not ports and task_id not in self._published:
            return  # most tasks have no rules
        if member.address:
            await self.check(ports)
        self._published[task_id] = ports
        await self._run(lambda: self._side.open(task_id, member, ports))

    async def unpublish(self, task_id: str) -> None:
        """Close a task's ports: no new connection reaches it from now on."""
        if self._published.pop(task_id, None) is not None:
            await self._run(lambda: self._side.close_ports(task_id))

    def published(self) -> Mapping[str, Ports]:
        """Return the open ports by task id."""
        return self._published

    def served_ports(self) -> Iterator[tuple[str, int]]:
        """Yield the bound protocol and number of each port that leads to a task, here or through the mesh."""
        yield from ((protocol, number) for ports in self._published.values() for protocol, number, _ in ports)
        if self._views is not None and self._views.place.is_entry:
            yield from ((share.protocol, share.port) for share in self._views.mesh.shares.values())

    async def listening_at_loopback6(self, protocols: Collection[str]) -> set[tuple[str, int]]:
        return await asyncio.wrap_future(self._thread.submit(loopback6_listening_ports, protocols))

    async def redirect_loopback6(self, redirects: Redirects) -> None:
        """Send the clients of ports at ::1 to other ports there. Unlike other work, this does not set `has_changed`."""
        try:
            if self._is_started:
                await asyncio.wrap_future(self._thread.submit(self._side.redirect_loopback6, redirects))
        except (SwarmError, OSError) as error:  # the next resync retries
            log.warning("failed to update the rules for published ports at ::1", reason=str(error))

    async def set_access(self, container_id: str, access: ContainerAccess) -> None:
        """Set a standalone container's published ports."""
        await self._run(lambda: self._side.host_access.put(container_id, access))

    async def set_metadata_access(self, id: str, access: MetadataAccess, other_addresses: Collection[str] = ()) -> None:
        """Set the access of a container's address on the default bridge, and of its `other_addresses`.

        Call it before `start` for the containers that are taken over, so that they are not cut off for a moment.
        """
        previous = self._metadata_grants.pop(id, None)
        if access is not MetadataAccess.DENIED:
            own_addresses = (address, address6_of(address)) if (address := self._addresses.held.get(id)) else ()
            self._metadata_grants[id] = MetadataGrant(access, (*own_addresses, *other_addresses))
        if self._is_started and self._metadata_grants.get(id) != previous:
            await self._run(partial(self._side.set_metadata_grants, tuple(self._metadata_grants.values())))

    async def set_bridge_ports(self, sandbox: Sandbox, *, adds_links: bool) -> None:
        """Set a standalone container's links to local networks. Without `adds_links`, only change and remove them."""
        await self._run(lambda: self._side.local_bridges.put(sandbox, adds_links=adds_links))

    async def remove_bridge_ports(self, container_id: str) -> None:
        """Remove the links to local networks of a standalone container that has exited."""
        await self._run(lambda: self._side.local_bridges.remove(container_id))

    async def detach(self, task_id: str) -> None:
        """Remove a task's namespace, veth pair and address; does nothing if it has none."""
        self._published.pop(task_id, None)
        await self.set_metadata_access(task_id, MetadataAccess.DENIED)
        await self._run(lambda: self._side.detach(task_id))
        self._addresses.release(task_id)
        if len(self._side.bridge.subnets) > 1:
            addresses = list(self._addresses.held.values())
            await self._run(lambda: self._side.release_unused_subnets(addresses))

    async def converge(self, views: Views) -> None:
        """Do a full resync of the mesh with `views`. Before `start`, this is deferred until then."""
        self._views = views
        self._has_engine_changes.set()
        if self._is_started:
            await self._run(lambda: self._side.converge(views))

    async def follow(self, views: Views, changes: Changes) -> None:
        self._views = views
        if changes.place or has_engine_shares(changes):
            self._has_engine_changes.set()
        if self._is_started and (changes.shares or changes.peers or changes.mesh_peers or changes.place):
            await self._run(lambda: self._side.follow(views, changes))

    async def set_reached(self, reached: frozenset[int]) -> None:
        """Tell the mesh which peers answer through its tunnel. Call it after `start`, which resets them."""
        self._reached = reached
        if self._engine_prober is not None:
            reached |= self._engine_prober.reached
        if self._is_started:
            await self._run(lambda: self._side.mesh.set_reached(reached))

    async def set_unreachable(self, nodes: frozenset[int]) -> None:
        """Make the mesh skip these peers for the ports that are also served elsewhere."""
        self._unreachable = nodes
        if self._engine_prober is not None:
            nodes |= self._engine_prober.unreachable
        if self._is_started:
            await self._run(lambda: self._side.mesh.set_unreachable(nodes))

    def problems(self) -> tuple[NetworkTrouble, ...]:
        """Return the problems that prevent this node from answering on published ports."""
        engine_problems = () if self._engine_prober is None else self._engine_prober.problems()
        return (*self._side.problems(), *engine_problems) if self._is_started else ()

    async def remove_tasks(self) -> None:
        """Remove all tasks, for a node that leaves its cluster and has standalone containers."""
        await self._detach_all_except([id for id in self._addresses.held if is_standalone_id(id)])
        await self._run(self._side.mesh.remove_everything)
        self._addresses.remove()

    async def remove_everything(self) -> None:
        """Restore the node's network to its original state, when the node leaves its cluster."""
        if not self._is_started:
            await self.start({})
        self._is_started, self._views = False, None
        await self._detach_all_except({})
        await self._run(self._side.remove_everything)
        self._addresses.remove()

    async def close(self) -> None:
        """Close the kernel sockets; the configuration stays."""
        self._is_started = False
        await self._run(lambda: self._host_side.close() if self._host_side is not None else None)
        self._thread.shutdown()
        self._addresses.close()

    @property
    def _side(self) -> HostSide:
        assert self._host_side is not None, "start() must be called first"
        return self._host_side

    async def _probe_engine_nodes(self, group: asyncio.TaskGroup) -> None:
        own_address = self._settings.data_path.address
        self._engine_prober = EngineProber(group, self._apply_engine_probes)
        try:
            while True:
                await self._has_engine_changes.wait()
                self._has_engine_changes.clear()
                shares = self._views.mesh.shares.values() if self._views and self._views.place.is_entry else ()
                ports = [port for share in shares if (port := engine_port_of(share, own_address)) is not None]
                await self._engine_prober.set_ports(ports)
        finally:
            self._engine_prober = None
            self._has_engine_changes.set()

    async def _apply_engine_probes(self) -> None:
        if self._reached is not None:
            await self.set_reached(self._reached)
        await self.set_unreachable(self._unreachable)

    def _recreate_host_side(self) -> HostSide:
        if self._host_side is not None:
            self._host_side.close()
        self._host_side = HostSide(self._settings)
        self._host_side.set_metadata_grants(tuple(self._metadata_grants.values()))
        return self._host_side

    def _member(self, task_id: str) -> AttachedTask:
        return AttachedTask(self._addresses.held[task_id], self._addresses.options_of(task_id))

    async def _detach_all_except(self, keep_ids: Collection[str]) -> None:
        existing = await self._run(lambda: [path.name for path in self._settings.namespaces_directory.iterdir()])
        for task_id in sorted({*self._addresses.held, *existing} - set(keep_ids)):
            await self.detach(task_id)

    async def _run(self, work: Callable[[], T]) -> T:
        result = await asyncio.get_running_loop().run_in_executor(self._thread, work)
        self.has_changed.set()
        return result


def _veth_identity(member: AttachedTask) -> tuple[str, str, bool]:
    return member.address, member.options.link, member.options.has_ipv6


def _parse_subnet(subnet: str) -> ipaddress.IPv4Network:
    try:
        return ipaddress.IPv4Network(subnet)
    except ValueError as error:
        raise InvalidArgument(
            f"config.toml: invalid network subnet {subnet!r}: {error}",
            remedy='Use CIDR notation: subnet = "10.230.0.0/16".',
        ) from error
