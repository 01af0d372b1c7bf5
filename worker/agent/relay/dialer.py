"""Dial the managers that wait for a relayed stream, and serve each stream in a task of its own.

Streams use connections of their own, so that heartbeats never queue behind their data. They do not depend on the
session either, and so survive a change of leader.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import grpc.aio

from pyswarm.common.log import get_logger
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.relay import STREAM_ID_KEY, end_message
from pyswarm.common.rpc.tls import Certificates, Source, certificates_of, channel_credentials
from pyswarm.proto.errors import Internal, NotFound, SwarmError, Unavailable, Unreachable
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1 import relay_pb2_grpc
from pyswarm.worker.agent.relay.operations import ClientAttached, Operations
from pyswarm.worker.agent.relay.outbox import Outbox

if TYPE_CHECKING:
    from pyswarm.worker.agent.relay.builds import FetchImage, ImageOperations

log = get_logger(__name__)

INVITATIONS_QUEUED_MAX: Final = 1024

IDLE_SECONDS: Final = 30.0
"""The interval between idle checks. A connection is closed once it has been unused for a whole interval."""

_Key = tuple[str, Certificates]
"""A manager's address and our certificates: after a renewal, new streams get a new connection."""

Perform = Callable[[pb.RelayRequest, AsyncIterator[pb.RelayInput], Outbox], Awaitable[None]]


@dataclass
class _Connection:
    channel: grpc.aio.Channel
    open_streams: int = 0
    was_used: bool = True


@dataclass(frozen=True)
class BuildSupport:
    """What builds need besides the runtime: the worker's socket for a network, and base images from other nodes."""

    worker_socket: Path
    fetch_image: "FetchImage"

    def operations(self, runtime: grpc.aio.Channel, manager: grpc.aio.Channel, stream_id: str) -> "ImageOperations":
        from pyswarm.worker.agent.relay.builds import ImageOperations

        return ImageOperations(
            runtime=runtime,
            manager=manager,
            stream_id=stream_id,
            worker_socket=self.worker_socket,
            fetch_image=self.fetch_image,
        )


class RelayDialer:
    """`runtime` is a channel to the runtime. `allows_privileged` is the node policy's `privileged`."""

    def __init__(
        self,
        certificates: Source,
        *,
        runtime: grpc.aio.Channel,
        allows_privileged: bool,
        builds: BuildSupport | None = None,
        client_attached: ClientAttached = nullcontext,
    ) -> None:
        self.direct_address: Callable[[str], str] = lambda address: address
        """Returns where to dial the manager that advertises an address."""
        self._client_attached = client_attached
        self._builds = builds
        self._certificates = certificates
        self._runtime = runtime
        self._allows_privileged = allows_privileged
        self._invitations: asyncio.Queue[tuple[str, str]] = asyncio.Queue(INVITATIONS_QUEUED_MAX)
        self._connections: dict[_Key, _Connection] = {}

    def invite(self, address: str, stream_id: str) -> None:
        """Schedule a relayed stream to the manager at `address`."""
        try:
            self._invitations.put_nowait((address, stream_id))
        except asyncio.QueueFull:
            log.warning("ignoring a relayed stream: too many are waiting", manager=address)

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                address, stream_id = await self._invitations.get()
                group.create_task(self._serve(group, address, stream_id), name="relayed-stream")

    async def _serve(self, group: asyncio.TaskGroup, address: str, stream_id: str) -> None:
        try:
            await self._serve_on_connection(group, (address, certificates_of(self._certificates)), stream_id)
        except NotFound:
            log.debug("the client of a relayed stream has gone", manager=address)
        except SwarmError as error:
            log.warning("a relayed stream failed", manager=address, reason=error.message)

    async def _serve_on_connection(self, group: asyncio.TaskGroup, key: _Key, stream_id: str) -> None:
        address, certificates = key
        connection = self._connections.get(key)
        if connection is None:
            channel = open_channel(self.direct_address(address), channel_credentials(lambda: certificates))
            connection = self._connections[key] = _Connection(channel)
            group.create_task(self._close_when_idle(key, connection), name="relay-connection")
        builds = self._builds
        operations = Operations(
            self._runtime,
            allows_privileged=self._allows_privileged,
            client_attached=self._client_attached,
            open_stream=partial(self.invite, address),
            images=partial(builds.operations, self._runtime, connection.channel, stream_id) if builds else None,
        )
        connection.open_streams += 1
        try:
            await _serve_stream(connection.channel, stream_id, operations.perform)
        except Unreachable:
            # gRPC fails all calls at once while it waits to reconnect, even if the manager is back.
            self._forget(key, connection)
            raise
        finally:
            connection.open_streams -= 1
            connection.was_used = True

    async def _close_when_idle(self, key: _Key, connection: _Connection) -> None:
        try:
            while connection.open_streams or connection.was_used:
                connection.was_used = False
                await asyncio.sleep(IDLE_SECONDS)
        finally:
            self._forget(key, connection)
            await connection.channel.close(None)

    def _forget(self, key: _Key, connection: _Connection) -> None:
        if self._connections.get(key) is connection:
            del self._connections[key]


async def _serve_stream(channel: grpc.aio.Channel, stream_id: str, perform: Perform) -> None:
    """Receive the request and input in one call, and send the output and result in another.

    Return when the manager ends the stream, which cancels `perform`. Raises SwarmError if the stream breaks.
    """
    stub, metadata = relay_pb2_grpc.RelayAgentStub(channel), ((STREAM_ID_KEY, stream_id),)
    outbox, failure = Outbox(), None
    input_call = stub.ReceiveInput(pb.ReceiveRelayInputRequest(), metadata=metadata)
    try:
        async with asyncio.TaskGroup() as group:
            operation = group.create_task(_perform(perform, aiter(input_call), outbox), name="relayed-operation")
            try:
                await stub.SendOutput(outbox.messages(), metadata=metadata)
            except SwarmError as error:
                # Raised after the task group, which would wrap it.
                failure = error
            operation.cancel()
    finally:
        input_call.cancel()
        outbox.close()
    if failure is not None:
        raise failure


async def _perform(perform: Perform, inputs: AsyncIterator[pb.RelayInput], outbox: Outbox) -> None:
    failure: SwarmError | None = None
    try:
        first = await anext(inputs, None)
        if first is None:
            raise Unavailable("the manager sent no request", remedy="Try again.")
        await perform(first.request, inputs, outbox)
    except SwarmError as error:
        failure = error
    except Exception as error:
        # One stream's bug must not stop the agent.
        log.exception("a relayed operation failed")
        failure = Internal(f"{type(error).__name__} in a relayed operation: {error}")
    outbox.close(last=end_message(failure))
