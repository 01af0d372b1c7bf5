"""Relay one TCP connection between a client and a task, propagating half-close, backpressure and resets.

Uses only the event loop's `sock_*` methods, which Windows' proactor loop also supports.
"""

import asyncio
import socket
import struct
import sys
from contextlib import suppress

LAST_RESPONSE_SECONDS = 1.0
"""How long a task's response may take to reach the client if the task closed without reading the whole request."""

_BUFFER_BYTES = 64 * 1024
_NO_LINGER = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)


async def copy_both_ways(client: socket.socket, task: socket.socket) -> None:
    """Return once both ends have finished sending. Raises an ExceptionGroup of OSErrors if either end fails."""
    for sock in (client, task):
        if sock.family in (socket.AF_INET, socket.AF_INET6):  # a lab relays unix sockets too
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    async with asyncio.TaskGroup() as group:
        response = group.create_task(_copy(task, client), name="relay-response")
        try:
            await _copy(client, task)
        except OSError:
            await asyncio.wait({response}, timeout=LAST_RESPONSE_SECONDS)
            raise


def reset_on_close(sock: socket.socket) -> None:
    """Make `close` send a reset, so that the peer does not mistake a broken stream for a complete one."""
    with suppress(OSError):  # Windows refuses options on a connection that is already reset
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)


async def _copy(source: socket.socket, sink: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    while data := await loop.sock_recv(source, _BUFFER_BYTES):
        await loop.sock_sendall(sink, data)
        del data  # an idle connection must not hold on to its last buffer
        await asyncio.sleep(0)  # neither call yields while its socket is ready
    sink.shutdown(socket.SHUT_WR)
