"""Relay a client's input to a process and its output back, until the process exits or the client detaches."""

import asyncio
from dataclasses import dataclass
from typing import Final

from pyswarm.engine.http.failures import ClientGone
from pyswarm.engine.streams.call import Call
from pyswarm.engine.streams.ends import End
from pyswarm.engine.together import beside
from pyswarm.proto.codec.detach_keys import DetachKeys
from pyswarm.proto.codec.docker.frames import STDERR, STDOUT
from pyswarm.proto.v1 import runtime_pb2 as pb

LAST_INPUT_SECONDS: Final = 0.2
"""The runtime does not acknowledge input, and cancelling a call loses the data in flight."""


@dataclass(frozen=True, kw_only=True)
class Input:
    """How to treat a client's input. `keys` detach it; so does EOF if the process's input `cannot_end`."""

    is_read: bool
    keys: bytes = b""
    cannot_end: bool = False


class Relay:
    def __init__(self, call: Call, end: End, given: Input) -> None:
        self._call = call
        self._end = end
        self._input = given
        self._has_left = asyncio.Event()
        self.outcome: pb.ExecEnd | None = None
        self.keys_were_typed = False

    async def until_either_ends(self) -> None:
        """Raises SwarmError."""
        await beside(self._has_left.wait(), self._hear, self._feed)

    async def until_the_process_ends(self) -> None:
        """Output after the client has detached is discarded. Raises SwarmError."""
        await beside(self._hear(), self._feed, self._see_off)

    async def _hear(self) -> None:
        while (output := await self._call.hear()) is not None:
            if output.HasField("end"):
                self.outcome = output.end
            elif not self._has_left.is_set():
                try:
                    await self._end.send(STDOUT, output.stdout)
                    await self._end.send(STDERR, output.stderr)
                except ClientGone:
                    self._has_left.set()
        self._has_left.set()

    async def _feed(self) -> None:
        given = self._input
        keys = DetachKeys(given.keys) if given.keys else None
        try:
            while not self.keys_were_typed and (data := await self._end.read()):
                if given.is_read:
                    data, self.keys_were_typed = keys.pass_on(data) if keys else (data, False)
                    await self._call.say(pb.ExecInput(data=data))
        except ClientGone:
            self._has_left.set()
        if given.is_read and not self.keys_were_typed:
            await self._call.say(pb.ExecInput(close=True))
        if not (given.is_read and (self.keys_were_typed or given.cannot_end)):
            await self._end.until_gone()
        if given.is_read:
            await asyncio.sleep(LAST_INPUT_SECONDS)
        self._has_left.set()

    async def _see_off(self) -> None:
        await self._has_left.wait()
        if self.outcome is None:
            self._end.wire.close()
