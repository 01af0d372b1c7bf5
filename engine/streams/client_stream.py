"""The client's side of attach and exec: a hijacked connection, raw or as a WebSocket."""

from collections.abc import Collection
from contextlib import suppress

from pyswarm.common.docker_api.frames import frame
from pyswarm.engine.http import websocket
from pyswarm.engine.http.errors import ClientDisconnected
from pyswarm.engine.http.wire import Wire


class ClientStream:
    """Sends the client the output of `streams`, multiplexed if `framed`."""

    def __init__(self, wire: Wire, streams: Collection[int], *, framed: bool) -> None:
        self.wire = wire
        self.streams = streams
        self.framed = framed
        self._has_written = False

    async def read(self) -> bytes:
        """Return b"" once the client's input has ended."""
        return await self.wire.read()

    async def send(self, stream: int, data: bytes) -> None:
        """Raises ClientDisconnected."""
        if data and stream in self.streams:
            await self.write(frame(stream, data) if self.framed else data)

    async def write(self, data: bytes) -> None:
        """Send data that is already framed, if it needs to be."""
        if not self._has_written:
            self._has_written = True
            # docker-py buffers the headers but then reads the raw socket, so it loses data that arrives with them.
            await self.wire.until_consumed()
        await self.wire.write(data)

    async def until_disconnected(self) -> None:
        """Wait until a client that has half-closed disconnects completely."""
        await self.wire.until_closed()

    async def finish(self) -> None:
        """Close the sending side."""
        self.wire.end_writing()


class WebSocketStream(ClientStream):
    def __init__(self, wire: Wire, streams: Collection[int]) -> None:
        super().__init__(wire, streams, framed=False)
        self._reader = websocket.Reader()

    async def read(self) -> bytes:
        while not self._reader.close_code and (data := await self.wire.read()):
            payload, pongs = self._reader.feed(data)
            await self.wire.write(pongs)
            if payload:
                return payload
        return b""

    async def write(self, data: bytes) -> None:
        await super().write(websocket.message(websocket.BINARY, data))

    async def until_disconnected(self) -> None:
        """A WebSocket has no half-close: it ends with its input."""

    async def finish(self) -> None:
        with suppress(ClientDisconnected):
            await self.wire.write(websocket.close_frame(self._reader.close_code or websocket.NORMAL))
        await super().finish()
