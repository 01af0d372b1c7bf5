"""The GELF log driver, for Graylog and others: message encoding and the connection.

The fields are those of Docker's driver (moby daemon/logger/gelf), and the framing is the GELF specification's: over TCP
each message ends with a zero byte; over UDP it is compressed, and split into numbered chunks if it is long.
"""

import asyncio
import gzip
import json
import os
import socket
import zlib
from collections.abc import Iterator, Mapping, Sequence

from pyswarm.agent_runtime.container.logs.connection import connect
from pyswarm.agent_runtime.container.logs.format import Line
from pyswarm.common.specs.log_settings import LogSettings

_LEVEL = {"stdout": 6, "stderr": 3}  # syslog severities: informational, error
_MAGIC = b"\x1e\x0f"
_CHUNK_BYTES = (1420 - 12, 8192 - 12)
"""Chunk payload sizes: one that fits any path's MTU, and the most that a server accepts."""
_MAX_CHUNKS = 128


def gelf_message(line: Line, fields: Mapping[str, object], *, host: str) -> bytes:
    """Return the message for one line. The names in `fields` already have the leading underscore."""
    message = {
        "version": "1.1",
        "host": host,
        "short_message": line.data.decode(errors="replace"),
        "timestamp": round(line.timestamp, 3),
        "level": _LEVEL[line.stream],
        **fields,
    }
    return json.dumps(message, ensure_ascii=False).encode()


def packets(message: bytes, settings: LogSettings, id: bytes) -> Iterator[bytes]:
    """Yield a message's UDP datagrams, or none if it is too long for the protocol. `id` has eight bytes."""
    if settings.compression == "gzip":
        message = gzip.compress(message, settings.compression_level, mtime=0)
    elif settings.compression == "zlib":
        message = zlib.compress(message, settings.compression_level)
    size = next((size for size in _CHUNK_BYTES if len(message) <= size * _MAX_CHUNKS), _CHUNK_BYTES[-1])
    chunks = [message[at : at + size] for at in range(0, len(message), size)]
    if len(chunks) == 1:
        yield message
    elif len(chunks) <= _MAX_CHUNKS:
        for number, chunk in enumerate(chunks):
            yield _MAGIC + id + bytes((number, len(chunks))) + chunk


class GelfSink:
    """The `relay.Sink` for a GELF input."""

    def __init__(self, settings: LogSettings, fields: Mapping[str, object]) -> None:
        self._settings = settings
        self._fields = fields
        self._host = socket.gethostname()
        self._socket: socket.socket | None = None

    async def open(self) -> None:
        assert self._settings.address is not None, "the driver requires an address"
        self._socket = await connect(self._settings.address, "GELF input")

    async def send(self, lines: Sequence[Line]) -> None:
        assert self._socket is not None, "open() comes first"
        loop = asyncio.get_running_loop()
        # GELF servers reject a message without text.
        messages = [gelf_message(line, self._fields, host=self._host) for line in lines if line.data]
        if self._socket.type == socket.SOCK_STREAM:
            await loop.sock_sendall(self._socket, b"".join(message + b"\0" for message in messages))
            return
        for message in messages:
            for packet in packets(message, self._settings, os.urandom(8)):
                await loop.sock_sendall(self._socket, packet)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None
