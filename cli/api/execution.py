"""Run a command in a task, and collect its output."""

from collections.abc import AsyncIterator

from msgspec import Struct

from pyswarm.cli.client.relay import RelayClient, RelayStream, sending
from pyswarm.proto.v1.runtime_pb2 import ExecConfig, ExecOutput


class ExecResult(Struct, frozen=True):
    """A command that cannot be executed has the `exit_code` 126 or 127, and the reason in `stderr`."""

    exit_code: int
    stdout: bytes
    stderr: bytes


async def execute(relay: RelayClient, target: str, config: ExecConfig, input: bytes | None) -> ExecResult:
    """Raises Unavailable if the stream breaks before the exit status."""
    async with relay.execute(target, config) as stream:
        return await collect(stream, stream.process_outputs(), input)


async def collect(stream: RelayStream, outputs: AsyncIterator[ExecOutput], input: bytes | None) -> ExecResult:
    stdout, stderr, exit_code = bytearray(), bytearray(), 0
    async with sending(_send_input(stream, input)):
        async for output in outputs:
            stdout += output.stdout
            stderr += output.stderr + output.end.error.encode()
            exit_code = output.end.exit_code  # the last message is the end
    return ExecResult(exit_code, bytes(stdout), bytes(stderr))


async def _send_input(stream: RelayStream, input: bytes | None) -> None:
    if input is not None:
        await stream.write(input)
        await stream.close_input()
