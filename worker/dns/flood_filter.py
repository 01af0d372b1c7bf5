"""Flood protection: keep one container from filling the UDP socket that all queries share.

When the socket is full, the kernel drops every client's queries. So once it is congested, and until it is empty again,
a socket filter drops the queries of the busiest clients (socket(7), SO_ATTACH_FILTER). A client that waits for its
answers never congests it.
"""

import array
import socket
import struct
from collections.abc import Iterable

CONGESTED_FRACTION = 1 / 8
"""The socket counts as congested when its buffer is this full: a few thousand queries, or at most 0.1 s of work."""
MUTED_MAX = 256
COUNTED_MAX = 1_024
"""Above this many queries, all counts are halved, so that a client that starts flooding later soon ranks first."""

_SO_ATTACH_FILTER, _SO_MEMINFO = 26, 55
"""asm-generic/socket.h."""
_MEMORY = struct.Struct("=II")
"""The bytes queued in a socket, and its limit (linux/sock_diag.h)."""

_INSTRUCTION = struct.Struct("=HBBI")
_LOAD, _IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_SOURCE = (-0x100000 + 12) & 0xFFFFFFFF
"""From linux/filter.h: the offset of the IP header, plus that of the source address in it."""


class FloodFilter:
    def __init__(self, datagrams: socket.socket) -> None:
        self._socket = datagrams
        self._query_counts: dict[str, int] = {}
        self._muted: list[str] = []
        self._attach_filter(())  # the previous server may have been killed with a filter attached

    def count(self, source: str) -> None:
        self._query_counts[source] = self._query_counts.get(source, 0) + 1

    def on_backlog(self) -> None:
        """Mute the busiest clients if the socket is congested. Called after a full batch of queries."""
        queued, capacity = _MEMORY.unpack(self._socket.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMORY.size))
        if queued > capacity * CONGESTED_FRACTION:
            max_count = max(self._query_counts.values())
            self._mute([source for source, count in self._query_counts.items() if count * 2 >= max_count][:MUTED_MAX])
        if sum(self._query_counts.values()) > COUNTED_MAX:
            self._query_counts = {source: count // 2 for source, count in self._query_counts.items() if count > 1}

    def on_drained(self) -> None:
        """Unmute all clients. Called when the socket is empty."""
        self._query_counts.clear()
        if self._muted:
            self._mute([])

    def _mute(self, sources: list[str]) -> None:
        if sources != self._muted:
            self._attach_filter(sources)
            self._muted = sources

    def _attach_filter(self, sources: Iterable[str]) -> None:
        instructions = [_INSTRUCTION.pack(_LOAD, 0, 0, _SOURCE)]
        for source in sources:
            address = int.from_bytes(socket.inet_aton(source))
            instructions += (_INSTRUCTION.pack(_IF_EQUAL, 0, 1, address), _INSTRUCTION.pack(_RETURN, 0, 0, 0))
        instructions.append(_INSTRUCTION.pack(_RETURN, 0, 0, 0xFFFFFFFF))
        program = array.array("B", b"".join(instructions))
        sock_fprog = struct.pack("HP", len(instructions), program.buffer_info()[0])
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, sock_fprog)
