"""Accept connections on the listening sockets, and serve each in its own task."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Final

from pyswarm.common.log import get_logger
from pyswarm.engine import routes
from pyswarm.engine.http.connection import dispatch_as_root, serve_connection
from pyswarm.engine.http.router import Router
from pyswarm.engine.http.wire import CHUNK_BYTES, Wire
from pyswarm.engine.node import Node

log = get_logger(__name__)

CONNECTIONS_MAX: Final = 4096
"""The connection limit for each listening socket. Further connections wait in its backlog."""

_ACCEPT_RETRY_SECONDS: Final = 0.1

Admit = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[Wire | None]]
"""Authenticates a new connection. Returns None if the client is not authorized."""


async def admit_all(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> Wire:
    """Accept every client. This is for the unix socket, whose file permissions control access."""
    return Wire(reader, writer)


class Server:
    def __init__(self, node: Node, router: Router | None = None) -> None:
        self._node = node
        self._router = router or Router(routes.MODULES, routes.__name__)
        self._connection_count = 0
        self._changed = asyncio.Event()

    async def serve(self, listener: socket.socket, admit: Admit = admit_all) -> None:
        """Run until cancelled, which ends all connections and leaves the listener as it is."""
        listener.setblocking(False)
        slots = asyncio.Semaphore(CONNECTIONS_MAX)
        async with asyncio.TaskGroup() as group:
            while True:
                await slots.acquire()
                connection = await _accept(listener)
                self._adjust_count(+1)
                group.create_task(self._serve(connection, admit)).add_done_callback(lambda _: slots.release())

    async def until_idle(self, seconds: float) -> None:
        """Return once there has been no connection for `seconds`."""
        while True:
            self._changed.clear()
            try:
                async with asyncio.timeout(None if self._connection_count else seconds):
                    await self._changed.wait()
            except TimeoutError:
                if not self._connection_count:
                    return

    def _adjust_count(self, change: int) -> None:
        self._connection_count += change
        self._changed.set()

    async def _serve(self, connection: socket.socket, admit: Admit) -> None:
        try:
            opener = asyncio.open_unix_connection if connection.family == socket.AF_UNIX else asyncio.open_connection
            reader, writer = await opener(sock=connection, limit=CHUNK_BYTES)
            try:
                if (wire := await admit(reader, writer)) is not None:
                    await self._serve_client(wire)
            finally:
                writer.close()
        except Exception:
            log.exception("unexpected error while serving a connection")
        finally:
            self._adjust_count(-1)

    async def _serve_client(self, wire: Wire) -> None:
        if wire.user_certificate is None:
            await serve_connection(wire, self._router, self._node, dispatch_as_root)
        else:
            # Imported lazily, so that the protobuf modules for users are only loaded when a user connects.
            from pyswarm.engine.users.session import serve_user

            await serve_user(wire, wire.user_certificate, self._router, self._node)


async def _accept(listener: socket.socket) -> socket.socket:
    """Accept a connection. Unlike `loop.sock_accept`, this does not drop a connection if it is cancelled."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            return listener.accept()[0]
        except BlockingIOError:
            ready = asyncio.Event()
            loop.add_reader(listener.fileno(), ready.set)
            try:
                await ready.wait()
            finally:
                loop.remove_reader(listener.fileno())
        except OSError as error:
            log.warning("failed to accept a connection", reason=error)
            await asyncio.sleep(_ACCEPT_RETRY_SECONDS)
