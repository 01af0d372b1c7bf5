"""An attach client for tests: collects a container's output and writes to its stdin."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from lib.runtime.runtime_host import RuntimeHost
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.v1 import runtime_pb2 as pb


class AttachClient:
    """One client attached to a container."""

    def __init__(self, host: RuntimeHost, config: pb.AttachConfig) -> None:
        self._inputs: asyncio.Queue[pb.ExecInput] = asyncio.Queue()
        self._inputs.put_nowait(pb.ExecInput(attach=config))
        self._call = host.stub.AttachContainer(self._requests())
        self._outputs = aiter(self._call)
        self._output = {"stdout": bytearray(), "stderr": bytearray()}
        self.end: pb.ExecEnd | None = None

    @property
    def output(self) -> dict[str, bytes]:
        """The container's output so far, by stream."""
        return {stream: bytes(data) for stream, data in self._output.items()}

    async def _requests(self) -> AsyncIterator[pb.ExecInput]:
        while True:
            yield await self._inputs.get()

    def write_stdin(self, data: bytes) -> None:
        self._inputs.put_nowait(pb.ExecInput(data=data))

    def send(self, message: pb.ExecInput) -> None:
        self._inputs.put_nowait(message)

    async def begin(self) -> int:
        """Return the container's pid once attached."""
        output = await self._next()
        assert output is not None
        return output.pid

    async def until(self, text: bytes, stream: str = "stdout") -> bytes:
        """Wait until `text` appears on a stream, then return that stream's whole output."""
        while text not in self._output[stream]:
            assert await self._next() is not None, self.output
        return self.output[stream]

    async def wait_for_end(self) -> pb.ExecEnd:
        while await self._next() is not None:
            pass
        assert self.end is not None
        return self.end

    async def _next(self) -> pb.ExecOutput | None:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            output: pb.ExecOutput | None = await anext(self._outputs, None)
        if output is not None:
            self._output["stdout"] += output.stdout
            self._output["stderr"] += output.stderr
            if output.HasField("end"):
                self.end = output.end
        return output

    def leave(self) -> None:
        self._call.cancel()


@asynccontextmanager
async def attached(
    host: RuntimeHost, name: str, *, stdin: bool = True, rows: int = 0, columns: int = 0
) -> AsyncIterator[AttachClient]:
    """Attach to a container."""
    size = pb.TerminalSize(rows=rows, columns=columns)
    one = AttachClient(host, pb.AttachConfig(container=name, stdin=stdin, size=size))
    try:
        await one.begin()
        yield one
    finally:
        one.leave()
