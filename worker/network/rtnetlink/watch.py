"""Learn that links, addresses, neighbours or routes of a namespace have changed, without reading them."""

import errno
import socket

from pyswarm.worker.network import netlink

_GROUPS = (1, 3, 5, 7, 9, 11, 24, 25)
"""Links, neighbours, addresses and routes of IPv4 and IPv6, and the settings of both (`RTNLGRP_*`)."""


class Watch:
    """A netlink socket in the network namespace of the thread that made it, at which the kernel tells of changes."""

    def __init__(self) -> None:
        kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        self._socket = socket.socket(socket.AF_NETLINK, kind, socket.NETLINK_ROUTE)
        self._socket.bind((0, sum(1 << (group - 1) for group in _GROUPS)))

    def causes(self) -> set[int]:
        """Return the ports of the doors that have changed something since the last call; 0 where that is not told."""
        found: set[int] = set()
        while True:
            try:
                header = self._socket.recv(netlink.HEADER.size)
            except BlockingIOError:
                return found
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                found.add(0)  # more has changed than the socket holds
            else:
                found.add(netlink.HEADER.unpack(header)[-1])

    def close(self) -> None:
        self._socket.close()
