"""The byte stream of one connection, with half-close support. The TLS variant is in tls.py."""

import asyncio
import fcntl
import os
import select
import socket
import termios
from contextlib import suppress
from typing import Final, NamedTuple

from pyswarm.engine.http.errors import ClientDisconnected

CHUNK_BYTES: Final = 256 * 1024

_DRAIN_POLL_SECONDS: Final = (0.0005, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512)
_ZERO_INT: Final = bytes(4)


class UserCertificate(NamedTuple):
    """A certificate that names a user, verified in a TLS handshake with `peer`."""

    der: bytes
    peer: str
    is_cluster_issued: bool
    """False if it was verified against the administrator's `client-ca`."""


class Wire:
    """A client connection. One task may read while another writes, and both directions apply backpressure."""

    user_certificate: UserCertificate | None = None
    """None if the client is root."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._pushed_back = b""
        # The gRPC task that reads a body may still be waiting for a chunk after its call has failed.
        self._read_lock = asyncio.Lock()

    async def read(self) -> bytes:
        """Return the data received, or b"" once the client has half-closed or disconnected."""
        async with self._read_lock:
            if self._pushed_back:
                data, self._pushed_back = self._pushed_back, b""
                return data
            try:
                return await self._receive()
            except OSError:
                return b""

    def unread(self, data: bytes) -> None:
        """Push back data that was read too early."""
        self._pushed_back = data + self._pushed_back

    async def write(self, data: bytes) -> None:
        """Raises ClientDisconnected."""
        if self._writer.is_closing():
            raise ClientDisconnected
        try:
            self._send(data)
            await self._writer.drain()
        except OSError as error:
            raise ClientDisconnected from error

    async def until_consumed(self) -> None:
        """Wait up to a second until a unix socket's client has read everything. The kernel has no event for that."""
        sock = self._writer.get_extra_info("socket")
        for seconds in _DRAIN_POLL_SECONDS:
            if self._writer.is_closing() or sock.family != socket.AF_UNIX:
                return
            if fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, _ZERO_INT) == _ZERO_INT:
                return
            await asyncio.sleep(seconds)

    async def until_closed(self) -> None:
        """Wait until the client has closed both directions. Over TCP, this is only detected after a write."""
        if self._writer.is_closing():
            return
        loop, closed = asyncio.get_running_loop(), asyncio.Event()
        # Use a duplicate: if the loop closed the descriptor, it would silently drop out of the epoll set.
        copy = os.dup(self._writer.get_extra_info("socket").fileno())
        try:
            with select.epoll() as hangup_poller:
                hangup_poller.register(copy, select.EPOLLHUP)
                loop.add_reader(hangup_poller.fileno(), closed.set)
                try:
                    await closed.wait()
                finally:
                    loop.remove_reader(hangup_poller.fileno())
        finally:
            os.close(copy)

    def end_writing(self) -> None:
        """Half-close: the client reads EOF after everything that was written."""
        if not self._writer.is_closing():
            with suppress(OSError):  # the client has disconnected
                self._writer.write_eof()

    def close(self) -> None:
        """Close the connection after sending any buffered data."""
        self._writer.close()

    def abort(self) -> None:
        """Close both directions now, and discard what is not yet sent."""
        # Closing the descriptor is not enough while `until_closed` holds a duplicate.
        with suppress(OSError):  # the client has disconnected
            self._writer.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
        self._writer.transport.abort()

    async def _receive(self) -> bytes:
        return await self._reader.read(CHUNK_BYTES)

    def _send(self, data: bytes) -> None:
        self._writer.write(data)
