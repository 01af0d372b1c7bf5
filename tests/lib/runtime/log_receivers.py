"""Log receivers for tests: real syslog and journald sockets."""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from lib.util.timeouts import TIMEOUT_SECONDS


class Receiver:
    """What arrived on a datagram socket."""

    def __init__(self, own: socket.socket) -> None:
        self.socket = own

    async def next(self) -> bytes:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            return await asyncio.get_running_loop().sock_recv(self.socket, 1 << 20)


@asynccontextmanager
async def datagrams_at(place: Path | tuple[str, int]) -> AsyncIterator[Receiver]:
    """Receive datagrams at a path or an address."""
    family = socket.AF_UNIX if isinstance(place, Path) else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as own:
        own.bind(str(place) if isinstance(place, Path) else place)
        yield Receiver(own)


@asynccontextmanager
async def listening(port: int = 0) -> AsyncIterator[tuple[int, Callable[[], Awaitable[bytes]]]]:
    """Listen on TCP; yield the port, and a function that waits for all the data of one connection."""
    received: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.set_result(await reader.read())
        writer.close()

    async def received_data() -> bytes:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            return await received

    async with await asyncio.start_server(serve, "127.0.0.1", port) as server:
        yield server.sockets[0].getsockname()[1], received_data


def journal_fields(entry: bytes) -> dict[str, bytes]:
    """Read one entry of the journal's native protocol."""
    fields = {}
    while entry:
        name, _, rest = entry.partition(b"\n")
        if b"=" in name:
            key, _, value = name.partition(b"=")
            fields[key.decode()], entry = value, rest
        else:
            length = int.from_bytes(rest[:8], "little")
            fields[name.decode()] = rest[8 : 8 + length]
            assert rest[8 + length : 9 + length] == b"\n"
            entry = rest[9 + length :]
    return fields
