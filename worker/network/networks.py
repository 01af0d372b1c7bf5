"""The agent's facade for the node's network: join a container to its networks, publish its ports, and remove it.

The work is done by independent components: the host side (`node/host_network.py`), the overlay namespace,
DNS, and the data path to other nodes. This module calls them in the right order.
"""

import asyncio
import socket
from collections.abc import Collection, Mapping
from pathlib import Path

from msgspec.structs import replace

from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.values.resolv_conf import DnsDefaults
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, Unavailable
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import HOST, PROXY_NETWORK_ID, DataPath, MetadataAccess, NetworkTrouble
from pyswarm.proto.model.objects import Listeners
from pyswarm.proto.model.spec import split_bound_protocol
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import dumps, namespaces
from pyswarm.worker.kernel.socket_tables import (
    accepted_connections,
    has_connection,
    has_listener,
    is_idle,
    listeners_of,
    read_listeners,
)
from pyswarm.worker.network.datapath.guard import Guard
from pyswarm.worker.network.datapath.key_rotation import KeyRotation
from pyswarm.worker.network.datapath.prober import DataPathProber
from pyswarm.worker.network.dns.controller import DnsController
from pyswarm.worker.network.firewall.ruleset_monitor import repair_on_table_deletion
from pyswarm.worker.network.model.container_links import (
    PROXY_LINK,
    NetworkAddress,
    NetworkRequest,
    gateway_link,
    is_internal_only,
    link_name,
)
from pyswarm.worker.network.model.nat import with_bound_address, with_tunnel_destinations
from pyswarm.worker.network.model.peer_paths import PeerPath, Tunnel
from pyswarm.worker.network.model.updates import Changeover, NetworkUpdate
from pyswarm.worker.network.model.views import Views
from pyswarm.worker.network.node.changeover_file import read_changeover, store_changeover
from pyswarm.worker.network.node.connected import ManualConnections
from pyswarm.worker.network.node.host_network import AttachOptions, NodeNetwork, Ports
from pyswarm.worker.network.node.hostname_ports import redirect_ports_to
from pyswarm.worker.network.node.loopback6 import relay_service_ports
from pyswarm.worker.network.node.port_map import exempt_from_port_maps, map_ports
from pyswarm.worker.network.node.sandboxes import StandaloneSandboxes
from pyswarm.worker.network.node.view_file import ViewFile
from pyswarm.worker.network.node.view_sync import ViewSync
from pyswarm.worker.network.overlay.layout import with_ipv6
from pyswarm.worker.network.overlay.overlay import Overlay
from pyswarm.worker.network.port import LOOPBACK, JoinedNetwork
from pyswarm.worker.network.repair.periodic_repair import network_conditions


class Networks:
    """Implements `NetworkPort`. Created and used by a thread in the host's network namespace.

    `standalone` manages standalone containers. They are not disturbed when one `Networks` is closed and another is
    started, which is how a node joins and leaves a cluster.
    """

    binds_ports_at_create = False

    def __init__(
        self,
        paths: NodePaths,
        settings: NodeSettings,
        data_path: DataPath,
        *,
        is_in_cluster: bool = True,
        is_usable: asyncio.Event | None = None,
    ) -> None:
        self._paths = paths
        self._data_path = data_path
        data_path = with_bound_address(data_path)
        self.host = NodeNetwork.of_node(paths, settings, data_path, has_tasks=is_in_cluster)
        self._overlay = Overlay(paths, data_path)
        self._dns = DnsController(paths, DnsDefaults(settings.dns, settings.dns_search))
        self._guard = Guard(data_path)
        self._prober = DataPathProber(
            paths,
            data_path,
            on_reached=self.host.set_reached,
            on_unreachable=self._set_unreachable,
            on_changeover=self._change_over,
        )
        self.key_rotation = KeyRotation(paths, data_path, self._prober, apply_key=self._apply_key)
        self._file = ViewFile(paths.network_views_file)
        self._requests: dict[str, NetworkRequest] = {}
        self._connected = ManualConnections(self.host, self._overlay, self._dns, self._requests)
        # The guard must know a peer before its packets are accepted, and DNS must not return an unreachable address.
        followers = (self._guard, self._overlay, self.host, self._dns, self._connected, self._prober, self.key_rotation)
        self._view_sync = ViewSync(self._file if is_in_cluster else None, followers)
        self.standalone = StandaloneSandboxes(paths, self.host, self._overlay, self._dns, self._view_sync)
        self.is_usable = is_usable or asyncio.Event()
        """For standalone containers: set from `start` until `remove_everything`."""
        self.standalone_lock = asyncio.Lock()
        """Held while calling `standalone`."""

    async def start(self, expected: Mapping[NetworkRequest, Ports]) -> None:
        """Resume where the last worker stopped: keep only the `expected` containers and their open ports."""
        self._requests.update({request.id: request for request in expected})
        for request in expected:
            if request.is_proxy:
                self.host.update_proxy_options(request.id)
            await self.host.set_metadata_access(request.id, request.metadata_access)
        sandboxes = self.standalone.with_namespace().values()
        for sandbox in sandboxes:
            await self.host.set_metadata_access(sandbox.id, sandbox.metadata_access, sandbox.bridge_addresses)
        await self.host.start(
            {request.id: ports for request, ports in expected.items()}, sandboxes, stored_views=self._file.read()
        )
        await self.host.set_reached(frozenset())
        await self._view_sync.start(replace(self.standalone.local_networks(), changeover=read_changeover(self._paths)))
        await self.standalone.repair()
        self.is_usable.set()

    async def run(self) -> None:
        """Apply the managers' updates, and repair what other programs change, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._view_sync.run(), name="follow-views")
            group.create_task(repair_on_table_deletion(self.host.resync, self._guard.resync), name="monitor-ruleset")
            for part in (self._guard, self._overlay, self.host, self._dns, self._prober, self.key_rotation):
                group.create_task(part.run(), name=f"run-{type(part).__name__}")
            group.create_task(relay_service_ports(self.host, self.standalone.proxy), name="relay-service-ports")
            await self.standalone.proxy.run()

    # -- updates from the managers, and reports to them

    def take(self, update: NetworkUpdate) -> None:
        self._view_sync.take(with_tunnel_destinations(update, self._data_path))

    async def wait_until_applied(self) -> None:
        """Return once routing and DNS reflect all updates received so far."""
        await self._view_sync.wait_until_applied()

    @property
    def views(self) -> Views:
        return self._view_sync.views

    async def until_endpoint_applied(self, network_id: str, address: str, container_id: str) -> None:
        """Return once a container's endpoint on a cluster network is applied. Raises FailedPrecondition."""

        def is_applied(views: Views) -> bool:
            if (problem := self._view_sync.why_held_back(network_id)) is not None:
                raise FailedPrecondition(problem.what, remedy=problem.remedy)
            view = views.networks.get(network_id)
            endpoint = view.endpoints.get(address) if view is not None else None
            return endpoint is not None and endpoint.container_id == container_id

        await self._view_sync.until(is_applied)

    async def until_endpoint_removed(self, network_id: str, container_id: str) -> None:
        """Return once the views have no endpoint for a standalone container on a cluster network."""
        await self._view_sync.until(lambda _: (container_id, network_id) not in self._connected.standalone_endpoints)

    def standalone_endpoints(self) -> list[tuple[str, str]]:
        """Return (container, network) of the endpoints that the managers hold for this node's standalone containers."""
        return sorted(self._connected.standalone_endpoints)

    def problems(self) -> tuple[NetworkTrouble, ...]:
        parts = (self._view_sync, self._overlay, self.host, self.standalone, self._prober)
        return (*(problem for part in parts for problem in part.problems()), *self.key_rotation.problems)

    def conditions(self) -> tuple[NodeCondition, ...]:
        """Return NetworkUnavailable while a part of the network cannot be set up or restored, or no peer answers.

        Does no I/O. A single failed attempt is enough, so the caller debounces the result.
        """
        parts = (self._guard, self._overlay, self.host, self._dns)
        repairs = (failure for part in parts for failure in part.failures.current())
        probes = (*self.host.forwarding_failures(), *self._prober.isolation())
        return network_conditions([*self._view_sync.failures(), *repairs, *probes])

    # -- containers

    @property
    def requests(self) -> Mapping[str, NetworkRequest]:
        """The network requests of the joined tasks, by id."""
        return self._requests

    def addresses_of(self, task_id: str) -> dict[str, str]:
        """Return a task's addresses by network id, including networks that it was connected to manually."""
        addresses = {endpoint.network_id: endpoint.address for endpoint in self._requests[task_id].addresses}
        return addresses | self._connected.of(task_id)

    def default_address(self, task_id: str) -> str:
        on_bridge = self.host.bridge_address_of(task_id)
        return on_bridge[0] if on_bridge else ""

    def mesh_ports(self) -> set[tuple[str, int]]:
        return {(split_bound_protocol(protocol)[0], number) for protocol, number, _ in self.views.mesh.shares}

    def routed_ports(self, service_id: str) -> tuple[int, ...]:
        view = self.views.networks.get(PROXY_NETWORK_ID)
        service = view.services.get(service_id) if view is not None else None
        return service.routed_ports if service is not None else ()

    async def join(self, request: NetworkRequest) -> JoinedNetwork:
        """Give a container its namespace, links and DNS; idempotent.

        Raises Unavailable while the node has not received one of its networks.
        """
        if request.built_in == HOST:
            return JoinedNetwork(HOST, gateway=LOOPBACK)
        self._requests[request.id] = request
        if request.addresses or request.on_proxy_network:
            await self._view_sync.wait_until_applied()
        joined = await self._join_own_networks(request)
        if request.on_proxy_network is not None:
            await self._join_proxy_network(request, request.on_proxy_network, joined)
        return joined

    async def _join_own_networks(self, request: NetworkRequest) -> JoinedNetwork:
        networks = [self._settings_of(endpoint) for endpoint in request.addresses]
        options = AttachOptions(
            link=gateway_link(request, networks),
            blocks_icc=bool(networks) or request.is_proxy,
            has_ipv6=self.host.publishes_ipv6 if request.is_proxy else any(network.subnet6 for network in networks),
            is_proxy=request.is_proxy,
            allows_egress=not is_internal_only(networks),
        )
        attached = await self.host.attach(request.id, options)
        await self.host.set_metadata_access(request.id, request.metadata_access)
        if not request.addresses:
            return JoinedNetwork(str(attached.namespace), attached.address, attached.gateway)
        for number, endpoint in enumerate(request.addresses):
            # Install the port map before creating the link: a flow that began without the map would stay unmapped.
            if endpoint.port_map:
                await asyncio.to_thread(
                    map_ports,
                    endpoint.port_map,
                    namespace=attached.namespace,
                    link=link_name(number),
                    addresses=with_ipv6(endpoint.address, networks[number]),
                )
            await self._overlay.attach(
                request.id,
                attached.namespace,
                network_id=endpoint.network_id,
                address=endpoint.address,
                link=link_name(number),
            )
        first_address = request.addresses[0].address
        if request.publishes:
            await asyncio.to_thread(
                redirect_ports_to,
                first_address,
                namespace=attached.namespace,
                link=options.link,
                link_address=attached.address,
            )
        await self._dns.register_client(
            request.id,
            attached.namespace,
            address=first_address,
            dns_servers=request.dns_servers,
            dns_search=request.dns_search,
        )
        return JoinedNetwork(str(attached.namespace), first_address, attached.gateway, has_embedded_dns=True)

    async def _join_proxy_network(
        self, request: NetworkRequest, endpoint: NetworkAddress, joined: JoinedNetwork
    ) -> None:
        self._settings_of(endpoint)  # raises until the network is usable
        namespace = Path(joined.namespace)
        await self._overlay.attach(
            request.id, namespace, network_id=endpoint.network_id, address=endpoint.address, link=PROXY_LINK
        )
        if not request.is_proxy:
            await asyncio.to_thread(
                redirect_ports_to, joined.address, namespace=namespace, link=PROXY_LINK, link_address=endpoint.address
            )

    async def set_metadata_access(self, task_id: str, access: MetadataAccess) -> None:
        request = self._requests.get(task_id)
        if request is not None and request.metadata_access is not access:
            await self.host.set_metadata_access(task_id, access)
            self._requests[task_id] = replace(request, metadata_access=access)

    async def leave(self, container_id: str) -> None:
        """Remove a container's namespace, links and DNS. Does nothing if it has none."""
        self._requests.pop(container_id, None)
        await self._dns.unregister_client(container_id)
        await self._overlay.detach(container_id)
        await self.host.detach(container_id)

    async def check(self, ports: Ports) -> None:
        """Raise the error that `publish` would if a host process or a container uses one of the ports."""
        self._check_not_allocated(ports)
        await self.host.check(ports)

    async def publish(self, container_id: str, ports: Ports) -> None:
        """Open a running container's ports. Raises AlreadyExists when another process of the machine uses one."""
        if ports:
            self._check_not_allocated(ports)
            await self.host.publish(container_id, ports)

    async def unpublish(self, container_id: str) -> None:
        await self.host.unpublish(container_id)

    async def probe_socket(self, request: NetworkRequest) -> tuple[str, socket.socket]:
        """Return the address for a container's health probes, and a TCP socket that reaches it.

        That is its address on its first network, which also reaches programs that listen only on their hostname.
        """
        if request.built_in == HOST:
            return LOOPBACK, socket.socket()
        if not request.addresses and gateway_link(request, ()):
            return self.host.address_of(request.id), socket.socket()
        sock = await asyncio.to_thread(namespaces.within, self.host.namespace_of(request.id), socket.socket)
        if request.addresses and request.addresses[0].port_map:
            exempt_from_port_maps(sock)
        return request.addresses[0].address if request.addresses else LOOPBACK, sock

    async def is_listening(self, _task_id: str, ports: Collection[int], /, *, pid: int) -> bool:
        return has_listener(pid, ports)

    async def listeners(self, task_id: str, /, *, pid: int) -> Listeners | None:
        namespace = self.host.namespace_of(task_id)
        try:
            return listeners_of(await asyncio.to_thread(namespaces.visit, namespace, dumps.listening_tcp_sockets))
        except OSError:  # a kernel without tcp_diag, or the task has just ended
            return await asyncio.to_thread(read_listeners, pid)

    async def is_idle(self, pid: int, /) -> bool:
        return await asyncio.to_thread(is_idle, pid)

    async def was_reached(self, task_id: str, /) -> bool:
        try:
            return await asyncio.to_thread(namespaces.visit, self.host.namespace_of(task_id), accepted_connections) > 0
        except OSError:
            return True

    async def has_connection(self, address: str, pid: int, /) -> bool:
        return await asyncio.to_thread(has_connection, pid, address)

    # -- teardown

    async def remove_everything(self) -> None:
        """Restore the node's original network when it leaves its cluster. `run` must have ended.

        Standalone containers keep everything except the cluster's networks.
        """
        async with self.standalone_lock:
            if self.standalone.by_id and not self.is_usable.is_set():
                await self.start({})
            self.is_usable.clear()
            await (self._remove_cluster() if self.standalone.by_id else self._remove_all())

    async def _remove_cluster(self) -> None:
        await self.standalone.leave_cluster()
        for id in list(self._requests):
            await self.leave(id)
        await self._view_sync.forget_cluster()
        await self._prober.remove_everything()
        self._file.remove()
        await self.host.remove_tasks()

    async def _remove_all(self) -> None:
        for part in (self._prober, self._dns, self._overlay):
            await part.remove_everything()
        # Remove the mesh's tunnel before its guard.
        await self.host.converge(Views())
        await self._guard.remove_everything()
        self._file.remove()
        # Remove this last: pyswarmd checks its file to see whether anything is left.
        await self.host.remove_everything()

    async def close(self) -> None:
        """Close the kernel sockets; the configuration stays."""
        await self.standalone.proxy.close()
        for part in (self._prober, self._dns, self._overlay, self._guard, self.host):
            await part.close()

    async def _set_unreachable(self, unreachable: frozenset[PeerPath]) -> None:
        in_mesh = frozenset(path for path in unreachable if path.tunnel is Tunnel.MESH)
        self._view_sync.set_unreachable(unreachable - in_mesh)
        await self.host.set_unreachable(frozenset(path.number for path in in_mesh))

    async def _change_over(self, changeover: Changeover) -> None:
        await asyncio.to_thread(store_changeover, self._paths, changeover)
        self._view_sync.take(NetworkUpdate(changeover=changeover))
        await self._view_sync.wait_until_applied()

    async def _apply_key(self) -> None:
        await self._view_sync.resync()

    def _check_not_allocated(self, ports: Ports) -> None:
        requested = {(split_bound_protocol(protocol)[0], number) for protocol, number, _ in ports}
        for sandbox in self.standalone.by_id.values() if requested else ():
            for port in sandbox.ports:
                if (port.protocol, port.host_port) in requested:
                    raise AlreadyExists(
                        f"port {port.host_port}/{port.protocol} is in use on this node: port is already allocated",
                        remedy=f"Stop container {sandbox.name}, or publish another port.",
                    )

    def _settings_of(self, endpoint: NetworkAddress) -> NetworkSettings:
        if (problem := self._view_sync.why_held_back(endpoint.network_id)) is not None:
            raise Unavailable(problem.what, remedy=problem.remedy)
        view = self._view_sync.views.networks.get(endpoint.network_id)
        if view is None:
            raise Unavailable(f"this node has not received network {endpoint.network_name} from the managers yet")
        return view.settings
