"""Bridge a client's hijacked connection to gRPC, which cannot take over an existing socket.

The bytes are spliced through a temporary unix socket, whose path exists only until both ends are connected.
"""

import asyncio
import os
import shutil
import socket
import tempfile
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any, Final, Protocol

import grpc
import grpc.aio

from pyswarm.common.rpc.limits import FLOW_CONTROL_OPTIONS, MESSAGE_MAX_BYTES
from pyswarm.engine.concurrency import run_alongside
from pyswarm.engine.http.errors import ClientDisconnected
from pyswarm.engine.http.wire import CHUNK_BYTES, Wire

_CONNECT_SECONDS: Final = 30.0
_CALLS_MAX: Final = 1024
_OPTIONS: Final = (("grpc.max_receive_message_length", MESSAGE_MAX_BYTES), *FLOW_CONTROL_OPTIONS)
_SERVER_OPTIONS: Final = (("grpc.http2.max_ping_strikes", 0), ("grpc.max_concurrent_streams", _CALLS_MAX))
_CHANNEL_OPTIONS: Final = (
    ("grpc.default_authority", "localhost"),
    ("grpc.enable_retries", 0),
    # Only one connection is ever made.
    ("grpc.client_idle_timeout_ms", 2**31 - 1),
)


class Pipe(Protocol):
    """A byte stream with the `read` and `write` of a Wire."""

    async def read(self) -> bytes: ...
    async def write(self, data: bytes) -> None: ...


@contextmanager
def _private_path(parent: Path) -> Iterator[str]:
    """Yield a short path in a directory of mode 0700. It is never reused, so gRPC cannot reconnect elsewhere."""
    directory = Path(tempfile.mkdtemp(prefix="buildkit-", dir=parent))
    with ExitStack() as exit_stack:
        exit_stack.callback(shutil.rmtree, directory)
        descriptor = os.open(directory, os.O_PATH | os.O_CLOEXEC)
        exit_stack.callback(os.close, descriptor)
        yield f"/proc/self/fd/{descriptor}/{directory.name}.sock"


async def serve(wire: Wire, handlers: Sequence[Any], parent: Path) -> None:
    """Serve gRPC on one connection until it ends, then cancel the calls in progress."""
    server = grpc.aio.server(handlers=handlers, options=(*_OPTIONS, *_SERVER_OPTIONS))
    with socket.socket(socket.AF_UNIX) as local_socket:
        local_socket.setblocking(False)
        try:
            with _private_path(parent) as path:
                server.add_insecure_port(f"unix:{path}")
                os.chmod(path, 0o600)
                await server.start()
                await asyncio.get_running_loop().sock_connect(local_socket, path)
            await splice(wire, local_socket)
        finally:
            await server.stop(None)


@asynccontextmanager
async def open_bridged_channel(parent: Path) -> AsyncIterator[tuple[grpc.aio.Channel, socket.socket]]:
    """Yield a gRPC channel, and the socket that carries its traffic."""
    channel = None
    try:
        with _private_path(parent) as path, socket.socket(socket.AF_UNIX) as listener:
            listener.bind(path)
            os.chmod(path, 0o600)
            listener.listen(1)
            listener.setblocking(False)
            channel = grpc.aio.insecure_channel(f"unix:{path}", (*_OPTIONS, *_CHANNEL_OPTIONS))
            # Connect immediately: clients abandon a session that sends no HTTP/2 preface.
            channel.get_state(try_to_connect=True)
            async with asyncio.timeout(_CONNECT_SECONDS):
                local_socket, _ = await asyncio.get_running_loop().sock_accept(listener)
        with local_socket:
            yield channel, local_socket
    finally:
        if channel is not None:
            # With a grace period, calls fail on the closed socket. Without it, their callers would appear cancelled.
            await channel.close(_CONNECT_SECONDS)


async def splice(wire: Pipe, local_socket: socket.socket) -> None:
    """Copy bytes in both directions until either side closes."""
    loop = asyncio.get_running_loop()

    async def copy_to_socket() -> None:
        while data := await wire.read():
            await loop.sock_sendall(local_socket, data)

    async def copy_to_wire() -> None:
        while data := await loop.sock_recv(local_socket, CHUNK_BYTES):
            await wire.write(data)
        raise ClientDisconnected

    with suppress(ClientDisconnected, ConnectionError):
        await run_alongside(copy_to_socket(), copy_to_wire)
