"""Relay a client's input to a process and its output back, until the process exits or the client detaches."""

import asyncio
from dataclasses import dataclass
from typing import Final

from pyswarm.common.docker_api.frames import STDERR, STDOUT
from pyswarm.common.values.detach_keys import DetachKeys
from pyswarm.engine.concurrency import run_alongside
from pyswarm.engine.http.errors import ClientDisconnected
from pyswarm.engine.streams.call import ProcessCall
from pyswarm.engine.streams.client_stream import ClientStream
from pyswarm.proto.v1 import runtime_pb2 as pb

LAST_INPUT_SECONDS: Final = 0.2
"""How long to wait after the last input: the runtime sends no acknowledgement, and cancelling loses data in flight."""


@dataclass(frozen=True, kw_only=True)
class InputOptions:
    """How to treat a client's input. Typing `keys` detaches the client. With `stdin_stays_open`, so does EOF."""

    forwards_stdin: bool
    keys: bytes = b""
    stdin_stays_open: bool = False


class Relay:
    def __init__(self, call: ProcessCall, client: ClientStream, options: InputOptions) -> None:
        self._call = call
        self._client = client
        self._input = options
        self._detached = asyncio.Event()
        self.outcome: pb.ExecEnd | None = None
        self.detach_keys_typed = False

    async def run_until_exit_or_detach(self) -> None:
        """Raises SwarmError."""
        await run_alongside(self._detached.wait(), self._pump_output, self._pump_input)

    async def run_until_exit(self) -> None:
        """Output after the client has detached is discarded. Raises SwarmError."""
        await run_alongside(self._pump_output(), self._pump_input, self._close_after_detach)

    async def _pump_output(self) -> None:
        while (output := await self._call.receive()) is not None:
            if output.HasField("end"):
                self.outcome = output.end
            elif not self._detached.is_set():
                try:
                    await self._client.send(STDOUT, output.stdout)
                    await self._client.send(STDERR, output.stderr)
                except ClientDisconnected:
                    self._detached.set()
        self._detached.set()

    async def _pump_input(self) -> None:
        options = self._input
        keys = DetachKeys(options.keys) if options.keys else None
        try:
            while not self.detach_keys_typed and (data := await self._client.read()):
                if options.forwards_stdin:
                    data, self.detach_keys_typed = keys.feed(data) if keys else (data, False)
                    await self._call.send(pb.ExecInput(data=data))
        except ClientDisconnected:
            self._detached.set()
        if options.forwards_stdin and not self.detach_keys_typed:
            await self._call.send(pb.ExecInput(close=True))
        if not (options.forwards_stdin and (self.detach_keys_typed or options.stdin_stays_open)):
            await self._client.until_disconnected()
        if options.forwards_stdin:
            await asyncio.sleep(LAST_INPUT_SECONDS)
        self._detached.set()

    async def _close_after_detach(self) -> None:
        await self._detached.wait()
        if self.outcome is None:
            self._client.wire.close()
            await self._call.send(pb.ExecInput(hang_up=True))
