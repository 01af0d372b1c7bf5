"""The interface that the agent needs from the node's network. Imports no kernel code.

`networks.py` implements it with namespaces and nftables, and `worker/docker/network` for a node that uses Docker
Engine.
"""

import socket
from collections.abc import Collection, Mapping
from typing import Protocol

from msgspec import Struct

from pyswarm.proto.model.networks import MetadataAccess
from pyswarm.proto.model.objects import Listeners
from pyswarm.worker.network.model.container_links import NetworkRequest, Ports
from pyswarm.worker.network.model.updates import NetworkUpdate

LOOPBACK = "127.0.0.1"


class JoinedNetwork(Struct, frozen=True):
    """The result of `join`: the container's namespace, its own address, and the node's address as seen from there."""

    namespace: str
    address: str = ""
    gateway: str = ""
    has_embedded_dns: bool = False


class NetworkPort(Protocol):
    """A task is identified by its id, which is also that of its main container and of its `NetworkRequest`."""

    @property
    def binds_ports_at_create(self) -> bool:
        """Whether `join` needs all of `NetworkRequest.host_ports`. Otherwise free ports are chosen at the start."""

    async def start(self, expected: Mapping[NetworkRequest, Ports], /) -> None:
        """Resume after an agent restart: keep the `expected` tasks and their open ports, and remove all others."""

    async def run(self) -> None:
        """Do the network's background work until cancelled."""

    async def remove_everything(self) -> None:
        """Undo all changes to the node, when it leaves its cluster. `run` must have ended."""

    def take(self, update: NetworkUpdate, /) -> None:
        """Receive an update from the managers."""

    async def wait_until_applied(self) -> None:
        """Return once all updates received so far are applied."""

    async def join(self, request: NetworkRequest, /) -> JoinedNetwork:
        """Prepare a task's network before its containers are created; idempotent. Unavailable causes a retry."""

    async def leave(self, task_id: str, /) -> None:
        """Release what `join` prepared, if anything."""

    async def set_metadata_access(self, task_id: str, access: MetadataAccess, /) -> None:
        """Change what the task's `NetworkRequest` said. Does nothing if it is the same, or the task has not joined."""

    def default_address(self, task_id: str, /) -> str:
        """Return the address of a task that is on no cluster network. This also works after an agent restart."""

    def mesh_ports(self) -> Collection[tuple[str, int]]:
        """Return the protocol and number of each port that this node forwards to other nodes."""

    def routed_ports(self, service_id: str, /) -> Collection[int]:
        """Return the target ports of a service's routes. They are not in a task's spec, so that they can change."""

    async def check(self, ports: Ports, /) -> None:
        """Raise AlreadyExists if another process of the machine uses one of the ports."""

    async def publish(self, task_id: str, ports: Ports, /) -> None:
        """Open a task's ports, possibly before its container starts. Raises AlreadyExists like `check`."""

    async def unpublish(self, task_id: str, /) -> None:
        """Send no new connections to a task; does nothing if its ports are not open."""

    async def probe_socket(self, request: NetworkRequest, /) -> tuple[str, socket.socket]:
        """Return the address for a running task's health probes, and an unconnected TCP socket that reaches it."""

    async def is_listening(self, task_id: str, ports: Collection[int], /, *, pid: int) -> bool:
        """Return whether a task listens on one of these TCP ports; True if that cannot be found out.

        `pid` is the first process of its container. The agent polls this for a few seconds after the start.
        """

    async def listeners(self, task_id: str, /, *, pid: int) -> Listeners | None:
        """Return what a task that is not on the host's network listens on; None if that cannot be found out."""

    async def is_idle(self, pid: int, /) -> bool:
        """Return whether the task with this process has no request in progress; False if that cannot be found out."""

    async def was_reached(self, task_id: str, /) -> bool:
        """Return whether a task, which may have exited, has accepted a TCP connection; True if that is unknown."""

    async def has_connection(self, address: str, pid: int, /) -> bool:
        """Return whether the task with this process has a TCP connection at its address on an overlay network."""
