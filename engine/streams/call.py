"""One AttachContainer or ExecContainer call, with several senders: the client's input, and resizes."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb

FIRST_OUTPUT_SECONDS: Final = 60.0

_QUEUE_SIZE: Final = 4


class ProcessCall:
    """A streaming call to a container's process. The caller must always close it."""

    def __init__(self, method: Callable[[AsyncIterator[pb.ExecInput]], Any], first: pb.ExecInput) -> None:
        self._inputs: asyncio.Queue[pb.ExecInput] = asyncio.Queue(_QUEUE_SIZE)
        self._inputs.put_nowait(first)
        self._is_closed = False
        self._call = method(self._requests())
        self._outputs: AsyncIterator[pb.ExecOutput] = aiter(self._call)

    async def first(self) -> pb.ExecOutput:
        """Return the runtime's first message. On failure, closes the call and raises SwarmError."""
        try:
            async with asyncio.timeout(FIRST_OUTPUT_SECONDS):
                if (first := await self.receive()) is not None:
                    return first
        except TimeoutError as error:
            self.close()
            raise Unavailable(
                "the runtime did not answer in time", remedy="The node may be overloaded. Check its load and try again."
            ) from error
        except BaseException:
            self.close()
            raise
        self.close()
        raise Unavailable("the runtime ended the call without a response", remedy="Try again.")

    async def receive(self) -> pb.ExecOutput | None:
        """Return None at the end of the stream. Raises SwarmError."""
        return await anext(self._outputs, None)

    async def send(self, message: pb.ExecInput) -> None:
        """Blocks while the process does not read its input."""
        if not self._is_closed:
            await self._inputs.put(message)

    def close(self) -> None:
        self._is_closed = True
        self._call.cancel()
        while not self._inputs.empty():
            self._inputs.get_nowait()  # unblocks a sender

    async def _requests(self) -> AsyncIterator[pb.ExecInput]:
        while True:
            yield await self._inputs.get()
