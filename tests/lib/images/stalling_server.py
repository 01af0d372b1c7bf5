"""A server that accepts connections and then stalls or trickles, as a broken registry or proxy does."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

Respond = Callable[[bytes, asyncio.StreamWriter], Awaitable[None]]


@asynccontextmanager
async def raw_server(respond: Respond) -> AsyncIterator[str]:
    """Yield the address of a server that passes the first bytes of each connection to `respond` and keeps it open."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            await respond(await reader.read(4096), writer)
            await reader.read()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def never_respond(request: bytes, writer: asyncio.StreamWriter) -> None:
    """Accept and never answer."""


async def give_no_token(request: bytes, writer: asyncio.StreamWriter) -> None:
    if not request.startswith(b"GET /token"):
        realm = f"http://127.0.0.1:{writer.get_extra_info('sockname')[1]}/token"
        writer.write(f'HTTP/1.1 401 No\r\nWWW-Authenticate: Bearer realm="{realm}"\r\nConnection: close\r\n'.encode())
        writer.write(b"Content-Length: 0\r\n\r\n")


async def trickle(writer: asyncio.StreamWriter) -> None:
    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n")
    while True:
        writer.write(b" ")
        await writer.drain()
        await asyncio.sleep(0.01)
