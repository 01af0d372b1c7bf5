"""Process exit events from the kernel's process connector (cn_proc).

Before Linux 6.15, this is the only source for the exit status of another process's child. It works only in the initial
namespaces, so a host that is simulated with namespaces gets no events.
"""

import array
import errno
import os
import socket
import struct
from collections.abc import Iterator
from typing import Final

_NETLINK_CONNECTOR: Final = 11
_PROCESSES: Final = 1
_LISTEN, _IGNORE = 1, 2
_EXIT: Final = 0x80000000
_NETLINK_HEADER: Final = struct.Struct("=IHHII")
_CONNECTOR_HEADER: Final = struct.Struct("=IIIIHH")
_EVENT: Final = struct.Struct("=IIQIII")
"""Event type, CPU, timestamp; the thread, its process, and the wait(2) status."""

_EVENT_AT: Final = _NETLINK_HEADER.size + _CONNECTOR_HEADER.size
_DONE: Final = 3
_SO_ATTACH_FILTER: Final = 26
_BUFFER_BYTES: Final = 1024 * 1024
# Load the event type, accept exit events and drop all others. Socket filters load words in network byte order.
_ONLY_EXITS: Final = ((0x20, 0, 0, _EVENT_AT), (0x15, 0, 1, socket.htonl(_EXIT)), (0x06, 0, 0, 0xFFFF), (0x06, 0, 0, 0))


class ExitEvents:
    """A subscription to exit events. Raises OSError if the connector is missing or unavailable in our namespaces."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, _NETLINK_CONNECTOR)
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
            program = array.array("B", b"".join(struct.pack("=HBBI", *op) for op in _ONLY_EXITS))
            filter_ = struct.pack("HP", len(_ONLY_EXITS), program.buffer_info()[0])
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, filter_)
            self._socket.bind((0, _PROCESSES))
            self._send_control(_LISTEN)
        except BaseException:
            self._socket.close()
            raise

    def _send_control(self, operation: int) -> None:
        payload = _CONNECTOR_HEADER.pack(_PROCESSES, _PROCESSES, 0, 0, 4, 0) + struct.pack("=I", operation)
        self._socket.send(_NETLINK_HEADER.pack(_NETLINK_HEADER.size + len(payload), _DONE, 0, 0, os.getpid()) + payload)

    def fileno(self) -> int:
        return self._socket.fileno()

    def read(self) -> Iterator[tuple[int, int]]:
        """Yield (pid, wait status) for every process whose main thread has exited since the last call."""
        while True:
            try:
                message = self._socket.recv(4096)
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                continue  # the socket buffer overflowed, and some events are lost
            _, _, _, thread, process, status = _EVENT.unpack_from(message, _EVENT_AT)
            if thread == process:
                yield process, status

    def close(self) -> None:
        """Raises OSError."""
        with self._socket:
            self._send_control(_IGNORE)
