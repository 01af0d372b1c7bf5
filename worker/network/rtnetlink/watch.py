"""Learn that links, addresses, neighbours or routes of a namespace have changed, without reading them."""

import errno
import socket

from pyswarm.worker.network import netlink
from pyswarm.worker.network.rtnetlink.links import is_of_retired_link

_GROUPS = (1, 3, 5, 7, 9, 11, 24, 25)
"""Links, neighbours, addresses and routes of IPv4 and IPv6, and the settings of both (`RTNLGRP_*`)."""

_SETTINGS_ARE_GONE = 81
"""`RTM_DELNETCONF`, which comes with the word that a link is gone, and does not name it."""

_READ_BYTES = 64
"""Of each message: a link's name comes first."""


class Watch:
    """A netlink socket in the network namespace of the thread that made it, at which the kernel tells of changes."""

    def __init__(self) -> None:
        kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        self._socket = socket.socket(socket.AF_NETLINK, kind, socket.NETLINK_ROUTE)
        self._socket.bind((0, sum(1 << (group - 1) for group in _GROUPS)))

    def causes(self) -> set[int]:
        """Return the ports of the doors that have changed something since the last call; 0 where that is not told.

        What becomes of retired links is no change.
        """
        found: set[int] = set()
        while True:
            try:
                told = self._socket.recv(_READ_BYTES)
            except BlockingIOError:
                return found
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                found.add(0)  # more has changed than the socket holds
            else:
                _, kind, _, _, port = netlink.HEADER.unpack_from(told)
                if kind != _SETTINGS_ARE_GONE and not is_of_retired_link(kind, told[netlink.HEADER.size :]):
                    found.add(port)

    def close(self) -> None:
        self._socket.close()
