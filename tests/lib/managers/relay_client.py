"""A bare client of `Relay.Open`, for tests and benchmarks that need control over each message."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

import grpc.aio

from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1 import relay_pb2_grpc, runtime_pb2


class Outcome(NamedTuple):
    """`stdout` also holds the `data` of files and connections. `exit_code` is None without an exit status."""

    stdout: bytes = b""
    stderr: bytes = b""
    exit_code: int | None = None


class RelayCall:
    def __init__(self, channel: grpc.aio.Channel, request: pb.RelayRequest) -> None:
        self._inputs: asyncio.Queue[pb.RelayInput | None] = asyncio.Queue(2)
        self._inputs.put_nowait(pb.RelayInput(request=request))
        self.call = relay_pb2_grpc.RelayStub(channel).Open(self._requests())
        self.outputs: AsyncIterator[pb.RelayOutput] = aiter(self.call)
        self.task = pb.RelayedTask()

    async def send(self, **field: Any) -> None:
        """Send an `ExecInput` with this field."""
        await self._inputs.put(pb.RelayInput(input=runtime_pb2.ExecInput(**field)))

    async def end_requests(self) -> None:
        await self._inputs.put(None)

    async def read_until(self, text: bytes) -> bytes:
        received = b""
        while text not in received:
            message = await anext(self.outputs)
            received += message.data or message.output.stdout
        return received

    async def outcome(self) -> Outcome:
        """Read to the end of the call."""
        messages = [message async for message in self.outputs]
        ends = [message.output.end for message in messages if message.output.HasField("end")]
        assert ends in ([], [message.output.end for message in messages[-1:]]), "the exit status must come last"
        return Outcome(
            b"".join(message.data or message.output.stdout for message in messages),
            b"".join(message.output.stderr for message in messages),
            ends[0].exit_code if ends else None,
        )

    def cancel(self) -> None:
        self.call.cancel()
        if not self._inputs.full():
            self._inputs.put_nowait(None)

    async def _requests(self) -> AsyncIterator[pb.RelayInput]:
        while (message := await self._inputs.get()) is not None:
            yield message


@asynccontextmanager
async def opened(channel: grpc.aio.Channel, target: str = "", **operation: Any) -> AsyncIterator[RelayCall]:
    """Open a stream with one operation of `RelayRequest`, and yield it once the task is known."""
    call = RelayCall(channel, pb.RelayRequest(target=target, **operation))
    try:
        call.task = (await anext(call.outputs)).task
        yield call
    finally:
        call.cancel()


def shell(script: str, **config: Any) -> runtime_pb2.ExecConfig:
    return runtime_pb2.ExecConfig(args=["sh", "-c", script], **config)


async def run(channel: grpc.aio.Channel, target: str, script: str, **config: Any) -> Outcome:
    async with opened(channel, target, exec=shell(script, **config)) as call:
        return await call.outcome()
