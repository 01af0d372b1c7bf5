"""The sockets of the DNS server `pyswarm-names`, and their handover between processes (unix(7), SCM_RIGHTS).

Both pyswarmd and the server hold the sockets, so either process can be killed. Queries stay queued until the next
server starts, and a new pyswarmd gets the sockets from the server through the `handover` socket.
"""

import fcntl
import os
import socket
from typing import NamedTuple

_SIOCGSKNS = 0x894C
"""Opens the network namespace of a socket (linux/sockios.h)."""


class DnsSockets(NamedTuple):
    """UDP and TCP in the overlay namespace, and the unix socket at `paths.names_socket`."""

    datagrams: socket.socket
    listener: socket.socket
    handover: socket.socket

    @classmethod
    def receive(cls, connection: socket.socket) -> "DnsSockets":
        """Raises OSError."""
        _, descriptors, _, _ = socket.recv_fds(connection, 1, len(cls._fields))
        sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
        for sock in sockets:
            sock.set_inheritable(False)
        if len(sockets) != len(cls._fields):
            for sock in sockets:
                sock.close()
            raise ConnectionError(f"received {len(sockets)} of {len(cls._fields)} sockets")
        return cls(*sockets)

    def send(self, connection: socket.socket) -> None:
        socket.send_fds(connection, [b"\n"], [sock.fileno() for sock in self])

    def namespace(self) -> int:
        """Return the inode of the network namespace in which queries are received."""
        descriptor = fcntl.ioctl(self.datagrams, _SIOCGSKNS)
        try:
            return os.fstat(descriptor).st_ino
        finally:
            os.close(descriptor)

    def close(self) -> None:
        for sock in self:
            sock.close()
