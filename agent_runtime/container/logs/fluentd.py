"""The fluentd log driver, for fluentd and Fluent Bit: event encoding and the connection.

The record is that of Docker's driver (moby daemon/logger/fluentd), sent in the Forward protocol's message mode: tag,
time and record as MessagePack.
"""

import asyncio
import socket
import struct
from collections.abc import Mapping, Sequence

import msgspec

from pyswarm.agent_runtime.container.logs.connection import connect
from pyswarm.agent_runtime.container.logs.format import Line
from pyswarm.common.specs.log_settings import LogSettings

_EVENT_TIME = 0
"""The MessagePack extension type for a timestamp with nanoseconds."""


def fluentd_event(line: Line, fields: Mapping[str, str], *, tag: str, has_sub_seconds: bool) -> bytes:
    """Return the event of one line; `fields` are those of the container."""
    seconds = int(line.timestamp)
    nanoseconds = round((line.timestamp - seconds) * 1e6) * 1000
    event_time = msgspec.msgpack.Ext(_EVENT_TIME, struct.pack(">II", seconds, nanoseconds))
    record = {**fields, "source": line.stream, "log": line.data.decode(errors="replace")}
    return msgspec.msgpack.encode((tag, event_time if has_sub_seconds else seconds, record))


class FluentdSink:
    """The `relay.Sink` for fluentd."""

    def __init__(self, settings: LogSettings, tag: str, fields: Mapping[str, str]) -> None:
        self._settings = settings
        self._tag = tag
        self._fields = fields
        self._socket: socket.socket | None = None

    async def open(self) -> None:
        assert self._settings.address is not None, "the driver has a default address"
        self._socket = await connect(self._settings.address, "fluentd")

    async def send(self, lines: Sequence[Line]) -> None:
        assert self._socket is not None, "open() comes first"
        sub_seconds = self._settings.has_sub_seconds
        events = [fluentd_event(line, self._fields, tag=self._tag, has_sub_seconds=sub_seconds) for line in lines]
        await asyncio.get_running_loop().sock_sendall(self._socket, b"".join(events))

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None
