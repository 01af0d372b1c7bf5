"""Serve one relayed stream: receive the request and input in one call, and send the output and result in another."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

import grpc.aio

from pyswarm.common.log import get_logger
from pyswarm.common.rpc.relay import STREAM_ID_KEY, end_message
from pyswarm.proto.errors import Internal, SwarmError, Unavailable
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1 import relay_pb2_grpc
from pyswarm.worker.agent.relay.outbox import Outbox

log = get_logger(__name__)

Perform = Callable[[pb.RelayRequest, AsyncIterator[pb.RelayInput], Outbox], Awaitable[None]]


async def serve_stream(channel: grpc.aio.Channel, stream_id: str, perform: Perform) -> None:
    """Return when the manager ends the stream, which cancels `perform`. Raises SwarmError if the stream breaks."""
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
