"""The relaying manager's side of a stream: have the leader authorize it, wait for the agent, and copy messages.

Inputs are checked, and outputs are copied without decoding. Each direction reads only after its last write has
completed, so gRPC's flow control is the only buffer, and a reader that stops blocks only its own stream.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from typing import Final, NamedTuple

import grpc.aio

from pyswarm.common.entropy import Entropy
from pyswarm.common.rpc.identity import check_caller, current_caller
from pyswarm.common.rpc.relay import RELAYED_BYTES_MAX, error_in, is_end
from pyswarm.manager.api.caller import caller_rights
from pyswarm.manager.api.relay.budget import RelayBudget
from pyswarm.manager.api.relay.streams import STREAMS_MAX, Stream, StreamTable
from pyswarm.manager.api.relay.targets import is_down
from pyswarm.manager.api.unknown_fields import MARKER
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.store import Store
from pyswarm.proto.codec.messages import check_understood
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1.runtime_pb2 import ExecInput

ANSWER_SECONDS: Final = 10.0
"""How long a stream's id is valid for the agent, and how long a client may take to send its request."""

QUERY_SECONDS: Final = 60.0
QUERY_BYTES_MAX: Final = 32 * 1024 * 1024

WATCH_SECONDS: Final = 1.0
"""How often an idle or stalled stream's node and client are checked."""

_LATER_INPUTS: Final = ("data", "close", "resize", "signal", "hang_up")

Invite = Callable[[str], Awaitable[pb.RelayedTask]]
"""Asks a node to dial this manager for the stream with the given id, and returns its task."""

Authorize = Callable[[str, pb.RelayRequest], Awaitable[pb.RelayedTask]]


class _Forward(NamedTuple):
    """An authorized port forward. Its connections are requested through `control`, without the leader."""

    control: Stream
    owner: tuple[str, str]
    requests: asyncio.Queue[bytes]
    unanswered: set[Stream]


class Relay:
    def __init__(self, *, store: Store, consensus: Consensus, entropy: Entropy) -> None:
        self.relayed_bytes = 0
        self.streams = StreamTable(entropy)
        self._store = store
        self._consensus = consensus
        self._entropy = entropy
        self._budget = RelayBudget()
        self._forwards: dict[str, _Forward] = {}

    # -- the client's side

    async def open(self, inputs: AsyncIterator[bytes], authorize: Authorize) -> AsyncGenerator[bytes, None]:
        """Serve `Relay.Open`, in serialized messages."""
        request = await _first_request(inputs)
        with self.streams.opened(request, inputs) as stream, self._registered_forward(stream) as forward_id:
            if request.HasField("connect"):
                await self._connect_through_forward(stream)
            else:
                await self._connect(stream, lambda id: authorize(id, request))
            first = pb.RelayOutput(task=stream.task)
            first.task.forward_id = forward_id
            yield first.SerializeToString()
            while (message := await _next_output(stream)) is not None:
                yield message

    async def list_processes(self, top: pb.TopTaskRequest, authorize: Authorize) -> pb.TopTaskResponse:
        request = pb.RelayRequest(target=top.target, container=top.container, top=True)
        task, outputs = await self._query(request, lambda id: authorize(id, request))
        response = pb.TopTaskResponse(task=task)
        for output in outputs:
            response.top.MergeFrom(output.processes)
        if caller_rights().role is UserRole.VIEWER:
            # Arguments may hold expanded environment values, which viewers must not read.
            for process in response.top.processes:
                process.command = process.name
        return response

    async def query_node(self, request: pb.RelayRequest, invite: Invite) -> bytes:
        _, outputs = await self._query(request, invite)
        return b"".join(output.data for output in outputs)

    async def query_port(self, port: int, data: bytes, invite: Invite) -> bytes:
        async def inputs() -> AsyncIterator[bytes]:
            yield pb.RelayInput(input=ExecInput(data=data)).SerializeToString()
            yield pb.RelayInput(input=ExecInput(close=True)).SerializeToString()

        request = pb.RelayRequest(connect=pb.ForwardedConnection(port=port))
        _, outputs = await self._query(request, invite, inputs())
        return b"".join(output.data for output in outputs)

    async def _query(
        self, request: pb.RelayRequest, invite: Invite, inputs: AsyncIterator[bytes] | None = None
    ) -> tuple[pb.RelayedTask, list[pb.RelayOutput]]:
        """Run an operation, and return all its outputs."""
        outputs, size_bytes = [], 0
        with self.streams.opened(request, inputs) as stream:
            await self._connect(stream, invite)
            name = stream.task.node_name
            try:
                async with asyncio.timeout(QUERY_SECONDS):
                    while (message := await _next_output(stream)) is not None:
                        if (size_bytes := size_bytes + len(message)) > QUERY_BYTES_MAX:
                            raise ResourceExhausted(
                                f"the answer of node {name} is too large", remedy="Run the command on that node."
                            )
                        outputs.append(pb.RelayOutput.FromString(message))
            except TimeoutError as error:
                raise Unavailable(
                    f"node {name} did not answer within {QUERY_SECONDS:.0f} s", remedy="Run the command on that node."
                ) from error
            return stream.task, outputs

    async def _connect(self, stream: Stream, invite: Invite) -> None:
        stream.assign(await invite(stream.id))
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                await stream.is_answered.wait()
        except TimeoutError as error:
            name, address = stream.task.node_name, self._consensus.self_member.api_addr
            raise Unavailable(
                f"node {name} did not connect to the manager at {address} within {ANSWER_SECONDS:.0f} s",
                remedy=f"Every node must reach every manager's API port. `pyswarm doctor` on {name} checks that.",
            ) from error
        if stream.failure is not None:
            raise stream.failure

    # -- port forwards

    @contextmanager
    def _registered_forward(self, stream: Stream) -> Iterator[str]:
        """Yield the id for a forward's connections; "" for other operations. The client learns it once authorized."""
        if not stream.request.HasField("forward"):
            yield ""
            return
        forward_id = self._entropy.new_id()
        forward = self._forwards[forward_id] = _Forward(stream, _owner(), asyncio.Queue(STREAMS_MAX), set())
        stream.inputs = _connection_requests(forward)
        try:
            yield forward_id
        finally:
            del self._forwards[forward_id]
            with suppress(asyncio.QueueFull):
                forward.requests.put_nowait(b"")
            for connection in forward.unanswered:
                connection.close(_forward_ended())

    async def _connect_through_forward(self, stream: Stream) -> None:
        request = stream.request.connect
        forward = self._forwards.get(request.forward_id)
        if forward is None or forward.owner != _owner():
            raise _forward_ended()
        if request.port not in forward.control.request.forward.ports:
            raise PermissionDenied(
                f"port {request.port} is not part of this forward",
                remedy="Run `pyswarm service port-forward` with that port.",
            )

        async def invite(stream_id: str) -> pb.RelayedTask:
            if forward.requests.full():
                raise forward.control.broken("its agent accepts no more connections")
            forward.requests.put_nowait(pb.RelayInput(connection_id=stream_id).SerializeToString())
            return forward.control.task

        forward.unanswered.add(stream)
        try:
            await self._connect(stream, invite)
        finally:
            forward.unanswered.discard(stream)

    # -- the agent's side

    async def inputs_for_agent(self, stream_id: str) -> AsyncGenerator[bytes, None]:
        """Serve `RelayAgent.ReceiveInput`. The end of this call tells the agent only that there is no more input."""
        stream = await self.streams.claim(stream_id, "input")
        first = pb.RelayInput(request=stream.request)
        first.request.target, first.request.container = stream.task.task_id, stream.task.container
        if first.request.HasField("build"):
            first.request.build.stack = stream.task.stack
            first.request.build.request.user_namespace |= stream.task.user_namespace
        yield first.SerializeToString()
        if stream.inputs is None:
            return
        try:
            async with aclosing(_until_call_ends(stream.inputs)) as messages:
                async for message in messages:
                    if not stream.request.HasField("forward"):  # a forward's inputs are this manager's own
                        _check_later_input(message)
                    await self._throttle(message)
                    stream.check_client()
                    if stream.is_closed.is_set():
                        return
                    yield message
        except SwarmError as error:
            stream.close(error)

    async def take_outputs(self, stream_id: str, outputs: AsyncIterator[bytes]) -> None:
        """Serve `RelayAgent.SendOutput`. Its response makes the agent abandon the operation."""
        stream = await self.streams.claim(stream_id, "output")
        try:
            async with asyncio.TaskGroup() as group:
                copying = group.create_task(self._copy_outputs(stream, outputs), name="relay-outputs")
                await self._watch(stream)
                copying.cancel()
        finally:
            stream.close()

    async def _copy_outputs(self, stream: Stream, outputs: AsyncIterator[bytes]) -> None:
        async with aclosing(_until_call_ends(outputs)) as messages:
            async for message in messages:
                await self._throttle(message)
                await stream.put_output(message)
                if is_end(message):
                    return
        stream.close()

    async def _watch(self, stream: Stream) -> None:
        """Return when the stream is closed. A machine that loses power sends no reset, and keepalives take a minute."""
        while not stream.is_closed.is_set():
            try:
                async with asyncio.timeout(WATCH_SECONDS):
                    await stream.is_closed.wait()
            except TimeoutError:
                if (failure := self._reason_to_end(stream)) is not None:
                    stream.close(failure)

    def _reason_to_end(self, stream: Stream) -> SwarmError | None:
        if is_down(self._store.view.node(stream.task.node_id)):
            return stream.broken("the node is down")
        try:
            check_caller()
        except SwarmError as error:
            return stream.broken(error.message)
        try:
            stream.check_client()
        except SwarmError as error:
            return error
        return None

    async def _throttle(self, message: bytes) -> None:
        self.relayed_bytes += len(message)
        now, is_leader = asyncio.get_running_loop().time(), self._consensus.leadership.is_leader
        if wait_seconds := self._budget.charge(len(message), now=now, is_leader=is_leader):
            await asyncio.sleep(wait_seconds)


async def _first_request(inputs: AsyncIterator[bytes]) -> pb.RelayRequest:
    first = pb.RelayInput()
    with suppress(TimeoutError):
        async with asyncio.timeout(ANSWER_SECONDS):
            message = await anext(inputs, b"")
        _check_size(message)
        first = pb.RelayInput.FromString(message)
    if not first.HasField("request"):
        raise InvalidArgument("the stream did not begin with a request", remedy="Send a RelayRequest first.")
    check_understood(first)
    return first.request


def _check_later_input(encoded: bytes) -> None:
    """Raise InvalidArgument unless a message only continues the operation that the leader has authorized."""
    _check_size(encoded)
    message = pb.RelayInput.FromString(encoded)
    if encoded.endswith(MARKER):  # otherwise it had no unknown fields, and the check would copy its data twice
        check_understood(message)

    if not message.HasField("replies") and message.input.WhichOneof("kind") not in _LATER_INPUTS:
        raise InvalidArgument(
            "a relayed stream takes a request only in its first message, and then only input",
            remedy="Open another stream for each operation.",
        )


async def _next_output(stream: Stream) -> bytes | None:
    """Return None after the last output. Raises the agent's error, or Unavailable for a broken stream."""
    message = await stream.next_output()
    if not is_end(message):
        return message
    if (error := error_in(pb.RelayOutput.FromString(message).end)) is not None:
        raise error
    return None


async def _until_call_ends(messages: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
    """Yield the requests of a call that may end at any time, after which gRPC raises an error on reading."""
    with suppress(grpc.aio.BaseError):
        async for message in messages:
            yield message


async def _connection_requests(forward: _Forward) -> AsyncIterator[bytes]:
    while message := await forward.requests.get():
        yield message


def _check_size(message: bytes) -> None:
    if len(message) > RELAYED_BYTES_MAX:
        raise InvalidArgument(
            f"a message of {len(message)} bytes is too large to relay", remedy="Send at most 1 MiB in one message."
        )


def _owner() -> tuple[str, str]:
    caller = current_caller()
    return caller.user_id, caller.node_id


def _forward_ended() -> FailedPrecondition:
    return FailedPrecondition("the port forward of this connection has ended", remedy="Start the forward again.")
