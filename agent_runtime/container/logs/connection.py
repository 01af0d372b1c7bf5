"""Connect to a log collector over TCP, UDP or a Unix socket."""

import asyncio
import errno
import os
import socket
from typing import Any

from pyswarm.agent_runtime.kernel.syscalls import suppress_errno
from pyswarm.common.values.log_address import LogAddress


async def connect(address: LogAddress, collector: str) -> socket.socket:
    """Return a connected socket; `collector` is its name for the error message. Raises OSError."""
    if not address.host:
        return await _connect_path(address.path, collector)
    kind = socket.SOCK_STREAM if address.kind == "tcp" else socket.SOCK_DGRAM
    candidates = await asyncio.get_running_loop().getaddrinfo(address.host, address.port, type=kind)
    family, _, protocol, _, socket_address = candidates[0]
    return await _connect_socket(socket.socket(family, kind, protocol), socket_address, collector)


async def _connect_path(path: str, collector: str) -> socket.socket:
    """Connect to a Unix socket of either type, datagram or stream."""
    with suppress_errno(errno.EPROTOTYPE):
        return await _connect_socket(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM), path, collector)
    return await _connect_socket(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM), path, collector)


async def _connect_socket(connection: socket.socket, socket_address: Any, collector: str) -> socket.socket:
    connection.setblocking(False)
    try:
        await asyncio.get_running_loop().sock_connect(connection, socket_address)
    except BaseException as error:
        connection.close()
        if isinstance(error, OSError):
            raise OSError(
                error.errno, f"cannot reach the {collector} at {socket_address}: {os.strerror(error.errno or 0)}"
            ) from error
        raise
    return connection
