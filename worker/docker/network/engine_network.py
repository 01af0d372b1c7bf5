"""`NetworkPort` for a node that uses Docker Engine: tasks are on the Engine's default network.

Ports in host mode become the Engine's port bindings, which the executor reads from `port_bindings`; they are open for
as long as the container runs. Ports in ingress mode go through relay.py, and are open while the task is ready.
"""

import asyncio
import socket
from collections.abc import Collection, Mapping
from typing import Protocol

from msgspec.structs import replace

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.networks import HOST, NONE, MetadataAccess, NetworkTrouble
from pyswarm.proto.model.objects import Listeners
from pyswarm.proto.model.spec import HOST_GATEWAY
from pyswarm.worker.docker.network.addresses import AddressLookup, TaskAddresses
from pyswarm.worker.docker.network.relay import IngressRelay, bind_port, open_connection
from pyswarm.worker.network.model.container_links import NetworkRequest, Ports
from pyswarm.worker.network.model.updates import NetworkUpdate
from pyswarm.worker.network.port import LOOPBACK, JoinedNetwork

_LISTEN_PROBE_SECONDS = 0.25
"""Windows reports a refused connection only after retrying it for two seconds."""


class MetadataGuard(Protocol):
    """Keeps tasks from the cloud's metadata service. Only Linux has one: ../metadata_guard.py."""

    async def block_only(self, task_ids: frozenset[str], /) -> None: ...

    async def run(self) -> None:
        """Restore the rules that other programs remove, until cancelled."""

    def problems(self) -> tuple[NetworkTrouble, ...]: ...


class EngineNetwork:
    """`address_of` asks the Engine for a container's address. The relay listens on `host`, or on all addresses."""

    binds_ports_at_create = True

    def __init__(
        self, address_of: AddressLookup, *, host: str = "", metadata_guard: MetadataGuard | None = None
    ) -> None:
        self._metadata_guard = metadata_guard
        self._host = host
        self._addresses = TaskAddresses(address_of)
        self._relay = IngressRelay(self._addresses, host=host)
        self._requests: dict[str, NetworkRequest] = {}

    async def start(self, expected: Mapping[NetworkRequest, Ports]) -> None:
        """Reopen the ports of tasks that were ready before a restart. A port now in use is reported and retried."""
        for request, ports in expected.items():
            self._register(request)
            await self._relay.add(request.id, _ingress_targets(request, ports), waits_for_ports=True)
        await self._guard_metadata()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            if self._metadata_guard is not None:
                group.create_task(self._metadata_guard.run(), name="metadata-guard")
            await self._relay.run()

    async def remove_everything(self) -> None:
        for task_id in list(self._requests):
            await self.leave(task_id)

    async def close(self) -> None:
        await self._relay.close()

    # -- the managers

    def take(self, update: NetworkUpdate) -> None:
        """Ignore the update: this node is on no cluster network and forwards to no other node."""

    async def wait_until_applied(self) -> None:
        """Return at once, because this node applies no network updates."""

    def routed_ports(self, _service_id: str, /) -> Collection[int]:
        return ()

    def mesh_ports(self) -> Collection[tuple[str, int]]:
        return ()

    def problems(self) -> tuple[NetworkTrouble, ...]:
        """Return the ports that ready tasks need but another program is using, and a failure to guard."""
        guard_problems = () if self._metadata_guard is None else self._metadata_guard.problems()
        return (*self._relay.problems(), *guard_problems)

    # -- tasks

    async def join(self, request: NetworkRequest) -> JoinedNetwork:
        """Return no address: the Engine assigns one when the container starts, and resolves `host-gateway` itself."""
        if request.addresses:
            raise FailedPrecondition(
                f"network {request.addresses[0].network_name} is not available on a node that uses Docker Engine",
                remedy="Take the service off the network, or constrain it to other nodes.",
            )
        self._register(request)
        await self._guard_metadata()
        if request.built_in == HOST:
            return JoinedNetwork(HOST, gateway=LOOPBACK)
        return JoinedNetwork(NONE) if request.built_in == NONE else JoinedNetwork("", gateway=HOST_GATEWAY)

    async def leave(self, task_id: str) -> None:
        await self._relay.remove(task_id)
        self._relay.expire_connections(task_id)
        self._addresses.remove(task_id)
        self._requests.pop(task_id, None)
        await self._guard_metadata()

    async def set_metadata_access(self, task_id: str, access: MetadataAccess, /) -> None:
        request = self._requests.get(task_id)
        if request is not None and request.metadata_access is not access:
            self._requests[task_id] = replace(request, metadata_access=access)
            await self._guard_metadata()

    def default_address(self, _task_id: str, /) -> str:
        return ""

    def port_bindings(self, container_id: str) -> Ports:
        request = self._requests.get(container_id)
        return () if request is None else request.host_ports

    async def check(self, ports: Ports) -> None:
        for port in ports:
            protocol, number, _ = port
            owners = [request.id for request in self._requests.values() if port in request.host_ports]
            if protocol == "tcp" and not owners:
                await self._relay.check(number)
            # Skip the bind test if the container is already running (after an agent restart): the Engine holds the
            # port.
            elif protocol in ("tcp", "udp") and not any([await self._addresses.get(id) for id in owners]):
                bind_port(protocol, number, self._host).close()

    async def publish(self, task_id: str, ports: Ports) -> None:
        if ports:
            await self._relay.add(task_id, _ingress_targets(self._requests[task_id], ports))

    async def unpublish(self, task_id: str) -> None:
        await self._relay.remove(task_id)

    async def probe_socket(self, request: NetworkRequest) -> tuple[str, socket.socket]:
        """Raises OSError for a container without an address."""
        address = LOOPBACK if request.built_in == HOST else await self._addresses.get(request.id)
        if not address:
            raise OSError("the container has no address on Docker Engine's default network")
        return address, socket.socket()

    async def is_idle(self, _pid: int, /) -> bool:
        return False  # the Engine's API does not list a container's sockets

    async def was_reached(self, _task_id: str, /) -> bool:
        return True  # the Engine's API has no such counter

    async def has_connection(self, _address: str, _pid: int, /) -> bool:
        return False  # this node's tasks are on no overlay network

    async def listeners(self, _task_id: str, /, *, pid: int) -> Listeners | None:  # noqa: ARG002
        return None  # the Engine's API does not list a container's sockets

    async def is_listening(self, task_id: str, ports: Collection[int], *, pid: int) -> bool:  # noqa: ARG002
        """Probe by connecting and closing at once, because the Engine's API does not list a container's sockets."""
        if not (address := await self._addresses.get(task_id)):
            return True
        for number in sorted(ports):
            try:
                async with asyncio.timeout(_LISTEN_PROBE_SECONDS):
                    (await open_connection(address, number)).close()
            except OSError:
                continue
            return True
        return False

    async def _guard_metadata(self) -> None:
        if self._metadata_guard is not None:
            on_bridge = (request for request in self._requests.values() if not request.built_in)
            denied = (request.id for request in on_bridge if request.metadata_access is MetadataAccess.DENIED)
            await self._metadata_guard.block_only(frozenset(denied))

    def _register(self, request: NetworkRequest) -> None:
        self._requests[request.id] = request
        self._addresses.add(request.id)


def _ingress_targets(request: NetworkRequest, ports: Ports) -> dict[int, int]:
    """Return the target of each port in ingress mode, by published number."""
    ingress = [port for port in ports if port not in request.host_ports]
    for protocol, number, _ in ingress:
        if protocol != "tcp":
            raise FailedPrecondition(
                f"port {number}/{protocol} cannot be published in ingress mode on a node that uses Docker Engine",
                remedy="Publish it with `mode=host`, or constrain the service to other nodes.",
            )
    return {number: target for _, number, target in ingress}
