"""The syslog log driver: the formats that Docker offers, and the connection."""

import asyncio
import errno
import os
import socket
from collections.abc import Sequence
from datetime import UTC, datetime

from pyswarm.agent_runtime.container.logs.connection import connect
from pyswarm.agent_runtime.container.logs.format import Line
from pyswarm.common.specs.log_settings import LogSettings
from pyswarm.common.values.log_address import SYSLOG_SOCKETS, LogAddress

CHUNK_BYTES = 16 * 1024
"""A line too long for one datagram (64 KiB over UDP) is split into chunks of this size, the same as Docker's."""
_SEVERITY = {"stdout": 6, "stderr": 3}  # informational, error


def syslog_message(line: Line, settings: LogSettings, *, tag: str, host: str, pid: int) -> bytes:
    """Return one message in the configured format; by default, in the format that local programs use."""
    priority = settings.facility * 8 + _SEVERITY[line.stream]
    timestamp = datetime.fromtimestamp(line.timestamp, UTC)
    if settings.format.startswith("rfc5424"):
        precision = "microseconds" if settings.format == "rfc5424micro" else "seconds"
        time_text = timestamp.isoformat(timespec=precision).replace("+00:00", "Z")
        head = f"<{priority}>1 {time_text} {host} {tag} {pid} {tag} - "
    else:
        timestamp = timestamp.astimezone()  # RFC 3164 has no time zone, so readers assume local time
        time_text = f"{timestamp:%b} {timestamp.day:2d} {timestamp:%H:%M:%S}"
        # The local syslog knows the host name; a remote one needs it in the message.
        name = f"{host} " if settings.format or (settings.address and settings.address.host) else ""
        head = f"<{priority}>{time_text} {name}{tag}[{pid}]: "
    return head.encode() + line.data


class SyslogSink:
    """The `relay.Sink` for syslog, at the configured address or on the local socket."""

    def __init__(self, settings: LogSettings, tag: str) -> None:
        self._settings = settings
        self._tag = tag
        self._host = socket.gethostname()
        self._socket: socket.socket | None = None

    async def open(self) -> None:
        local_path = next((path for path in SYSLOG_SOCKETS if os.path.exists(path)), SYSLOG_SOCKETS[0])
        self._socket = await connect(self._settings.address or LogAddress("unix", path=local_path), "syslog")

    async def send(self, lines: Sequence[Line]) -> None:
        assert self._socket is not None, "open() comes first"
        loop = asyncio.get_running_loop()
        if self._socket.type == socket.SOCK_STREAM:
            await loop.sock_sendall(self._socket, b"".join(self._message(line) + b"\n" for line in lines))
            return
        for line in lines:
            try:
                await loop.sock_sendall(self._socket, self._message(line))
            except OSError as error:
                if error.errno != errno.EMSGSIZE:
                    raise
                for at in range(0, len(line.data), CHUNK_BYTES):
                    part = line._replace(data=line.data[at : at + CHUNK_BYTES])
                    await loop.sock_sendall(self._socket, self._message(part))

    def _message(self, line: Line) -> bytes:
        return syslog_message(line, self._settings, tag=self._tag, host=self._host, pid=os.getpid())

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None
