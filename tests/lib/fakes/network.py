"""A fake network for the agent's tests."""

import asyncio
import os
import socket
from collections.abc import Collection, Mapping

from pyswarm.proto.model.networks import MetadataAccess
from pyswarm.proto.model.objects import Listeners
from pyswarm.worker.kernel.socket_tables import has_connection, has_listener
from pyswarm.worker.network.model.container_links import NetworkRequest, Ports
from pyswarm.worker.network.model.updates import NetworkUpdate
from pyswarm.worker.network.port import JoinedNetwork


class FakeNetwork:
    """Implements `NetworkPort`. Records joined tasks, published ports by task, and the updates received."""

    binds_ports_at_create = False

    def __init__(self) -> None:
        self.attached: set[str] = set()
        self.metadata_access: dict[str, MetadataAccess] = {}
        self.published: dict[str, Ports] = {}
        self.updates: list[NetworkUpdate] = []
        self.is_in_force = asyncio.Event()
        self.is_in_force.set()
        self.forwarded: set[tuple[str, int]] = set()
        self.connection_checks = 0
        self.has_requests = False
        self.listening: Listeners | None = None
        """What every task listens on."""
        self.listener_reads = 0

    async def start(self, expected: Mapping[NetworkRequest, Ports]) -> None:
        """There is nothing to set up."""

    async def remove_everything(self) -> None:
        assert not self.attached

    async def run(self) -> None:
        """There is nothing to repair."""

    def take(self, update: NetworkUpdate) -> None:
        self.updates.append(update)

    async def wait_until_applied(self) -> None:
        await self.is_in_force.wait()

    async def join(self, request: NetworkRequest) -> JoinedNetwork:
        self.attached.add(request.id)
        self.metadata_access[request.id] = request.metadata_access
        return JoinedNetwork(
            f"/run/netns/{request.id}", "172.30.0.2", "172.30.0.1", has_embedded_dns=bool(request.addresses)
        )

    async def set_metadata_access(self, task_id: str, access: MetadataAccess) -> None:
        if task_id in self.attached:
            self.metadata_access[task_id] = access

    def default_address(self, task_id: str) -> str:
        return "172.30.0.2" if task_id in self.attached else ""

    def routed_ports(self, _service_id: str, /) -> Collection[int]:
        return ()

    def mesh_ports(self) -> Collection[tuple[str, int]]:
        return self.forwarded

    async def is_listening(self, task_id: str, ports: Collection[int], *, pid: int) -> bool:
        return has_listener(pid, ports)

    async def listeners(self, _task_id: str, /, *, pid: int) -> Listeners | None:
        self.listener_reads += 1
        return self.listening

    async def is_idle(self, _pid: int, /) -> bool:
        self.connection_checks += 1
        return not self.has_requests

    async def was_reached(self, _task_id: str, /) -> bool:
        return True

    async def has_connection(self, address: str, _pid: int, /) -> bool:
        self.connection_checks += 1
        return has_connection(os.getpid(), address)

    async def probe_socket(self, request: NetworkRequest) -> tuple[str, socket.socket]:
        return "127.0.0.1", socket.socket()

    async def check(self, ports: Ports) -> None:
        """No process has a port."""

    async def publish(self, task_id: str, ports: Ports) -> None:
        self.published[task_id] = ports

    async def unpublish(self, task_id: str) -> None:
        self.published.pop(task_id, None)

    async def leave(self, task_id: str) -> None:
        self.attached.discard(task_id)
