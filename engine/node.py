"""Clients of this node's other daemons, for the routes. Channels are opened on first use.

Calls raise SwarmErrors. The default timeout is 15 seconds, except for streams.
"""

import asyncio
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import grpc.aio

from pyswarm.common.clients.managers import Managers, needs_manager_pool, open_manager_pool
from pyswarm.common.daemon.supervisor_client import call_supervisor
from pyswarm.common.docker_api.versions import NEWEST
from pyswarm.common.node.node_record import NodeRecord, read_node_record
from pyswarm.common.rpc.client import ManagerPool, open_unix_channel
from pyswarm.engine.buildkit.rendezvous import BuildKitState
from pyswarm.engine.streams.execs import Execs
from pyswarm.proto.errors import NotAManager, Unavailable
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1.build_pb2_grpc import BuilderStub
from pyswarm.proto.v1.control_pb2_grpc import ControlStub
from pyswarm.proto.v1.local_pb2_grpc import LocalNetworksStub, LocalStub
from pyswarm.proto.v1.runtime_pb2_grpc import RuntimeStub

if TYPE_CHECKING:
    from pyswarm.proto.v1.build_pb2_grpc import BuilderAsyncStub
    from pyswarm.proto.v1.control_pb2_grpc import ControlAsyncStub
    from pyswarm.proto.v1.local_pb2_grpc import LocalAsyncStub, LocalNetworksAsyncStub
    from pyswarm.proto.v1.runtime_pb2_grpc import RuntimeAsyncStub

FOREVER_SECONDS: Final = 10.0 * 365 * 86400
"""The timeout of a call that lasts as long as a container runs."""

WORKER_NOT_MANAGER_MESSAGE: Final = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this "
    "command on a manager node or promote the current node to a manager."
)

MANAGER_START_SECONDS: Final = 20.0
"""How long a request waits for this node's manager to start: dockerd's limit for a request to its own manager."""

_MANAGER_POLL_SECONDS: Final = 0.2

_SMALL_READ_AHEAD = (("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 256 * 1024))
"""By default gRPC reads megabytes of each stream ahead of a slow client."""

_LOCAL_SUBCHANNEL_POOL = ("grpc.use_local_subchannel_pool", 1)
"""Otherwise a new channel shares the connection attempts of one that was just closed, and fails as that one did."""


class Node:
    """This node's daemons, accessed as root. Requests with a user certificate get a `UserNode` instead."""

    has_local_access = True
    """Whether the client may use this node's runtime, worker and pyswarmd. Viewers and operators may not."""

    def __init__(self, paths: NodePaths, *, newest_version: tuple[int, int] = NEWEST) -> None:
        self.paths = paths
        self.newest_version = newest_version
        self.execs = Execs()
        self._channels: dict[Path, grpc.aio.Channel] = {}
        self._pools: dict[str, ManagerPool] = {}
        """Keyed by this node's id, which differs in each cluster. Has at most one entry."""

    def channel(self, socket: Path) -> grpc.aio.Channel:
        """Return the channel to a socket, for stubs that have no property in this class."""
        if socket not in self._channels:
            self._channels[socket] = open_unix_channel(socket, *_SMALL_READ_AHEAD, _LOCAL_SUBCHANNEL_POOL)
        return self._channels[socket]

    @cached_property
    def runtime(self) -> "RuntimeAsyncStub":
        return RuntimeStub(self.channel(self.paths.runtime_socket))

    @cached_property
    def builder(self) -> "BuilderAsyncStub":
        return BuilderStub(self.channel(self.paths.runtime_socket))

    @cached_property
    def buildkit(self) -> BuildKitState:
        return BuildKitState()

    @cached_property
    def local(self) -> "LocalAsyncStub":
        return LocalStub(self.channel(self.paths.worker_socket))

    @cached_property
    def local_networks(self) -> "LocalNetworksAsyncStub":
        return LocalNetworksStub(self.channel(self.paths.worker_socket))

    @property
    def control(self) -> "ControlAsyncStub":
        """This node's manager. Raises NotAManager."""
        self.require_manager()
        return self._control

    @cached_property
    def _control(self) -> "ControlAsyncStub":
        return ControlStub(self.channel(self.paths.manager_socket))

    async def wait_for_manager(self) -> None:
        """Wait while this node's manager starts, as after a boot or a promotion. Raises NotAManager.

        If the manager is locked, keeps crashing or takes too long, this returns, and the caller's next call fails.
        """
        self.require_manager()
        channel = self._channels.get(self.paths.manager_socket)
        if channel is not None and channel.get_state() is grpc.ChannelConnectivity.READY:
            return

        with suppress(TimeoutError):
            async with asyncio.timeout(MANAGER_START_SECONDS):
                while not await _is_listening(self.paths.manager_socket) and await self._is_manager_expected():
                    await asyncio.sleep(_MANAGER_POLL_SECONDS)
                    self.require_manager()
        await self.reset_manager_channel()

    async def _is_manager_expected(self) -> bool:
        try:
            status = await self.call_supervisor("status")
        except Unavailable:
            return False  # only pyswarmd starts it
        is_crashing = any(daemon["name"] == "pyswarm-manager" and daemon.get("says") for daemon in status["daemons"])
        return not (status.get("locked") or is_crashing)

    async def reset_manager_channel(self) -> None:
        """Make the next call reconnect.

        After a failed connection gRPC fails all calls immediately for up to a second, but clients call right after
        `init` or `unlock` has started the manager.
        """
        channel = self._channels.get(self.paths.manager_socket)
        if channel is not None and channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            del self._channels[self.paths.manager_socket]
            vars(self).pop("_control", None)
            vars(self).pop("_local_manager", None)
            await channel.close(None)

    def record(self) -> NodeRecord | None:
        """Return this node's current cluster record, or None outside a cluster."""
        return read_node_record(self.paths.node_file)

    def require_manager(self) -> None:
        record = self.record()
        if record is None:
            raise NotAManager(
                'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node '
                "to swarm and try again.",
                remedy="",
            )
        if not record.is_manager:
            raise NotAManager(WORKER_NOT_MANAGER_MESSAGE, remedy="")

    async def managers(self) -> Managers:
        """Return this node's manager, or on a worker the remote ones. Raises NotAManager outside a cluster."""
        record = self.record()
        if record is not None and needs_manager_pool(record):
            return Managers(await self._pool(record))
        await self.wait_for_manager()
        return self._local_manager

    @cached_property
    def _local_manager(self) -> Managers:
        return Managers(self.channel(self.paths.manager_socket))

    async def _pool(self, record: NodeRecord) -> ManagerPool:
        if record.node_id not in self._pools:
            old_pools, pool = self._pools, open_manager_pool(self.paths, record)
            self._pools = {record.node_id: pool}
            for old_pool in old_pools.values():
                await old_pool.close()
            return pool
        self._pools[record.node_id].update(record.manager_addresses)
        return self._pools[record.node_id]

    async def call_supervisor(self, op: str, *, timeout_seconds: float = 10.0, **arguments: Any) -> dict[str, Any]:
        """Return pyswarmd's reply (docs/contributing/internal-interfaces.md), or raise the error that it contains."""
        return await call_supervisor(self.paths, {"op": op, **arguments}, timeout_seconds=timeout_seconds)

    async def close(self) -> None:
        for channel in self._channels.values():
            await channel.close(None)
        for pool in self._pools.values():
            await pool.close()


async def _is_listening(socket: Path) -> bool:
    try:
        _, writer = await asyncio.open_unix_connection(socket)
    except OSError:
        return False
    writer.close()
    return True
