"""Detect changes to the links, addresses, neighbours or routes of a namespace, without reading them."""

import errno
import socket
import sys
from collections.abc import Iterable

from pyswarm.worker.kernel import netlink, netlink_socket
from pyswarm.worker.kernel.rtnetlink.links import concerns_retired_link

LINK_GROUPS = (1,)
_PEER_GROUPS = (*LINK_GROUPS, 3, 5, 7, 9, 11)
"""Links, neighbours, and the addresses and routes of IPv4 and IPv6 (`RTNLGRP_*`)."""
_GROUPS = (*_PEER_GROUPS, 8, 19, 24, 25)
"""Also the routing rules and netconf settings of IPv4 and IPv6."""

_SOL_NETLINK, _LISTEN_ALL_NSID = 270, 8
_NEW_NEIGHBOUR, _NEIGHBOUR_STATE, _PERMANENT = 28, slice(24, 26), 0x80
_MESSAGES_MAX = 10_000
"""The most messages read per call, so that a container that keeps changing its namespace cannot stall the reader."""

_RTM_DELNETCONF = 81
"""Accompanies the deletion of a link, without naming the link."""

_READ_BYTES = 64
"""How much of each message is read: a link's name comes first."""


class Watch:
    """A netlink socket that receives change notifications for the namespace of the thread that created it."""

    def __init__(self, groups: Iterable[int] = _GROUPS) -> None:
        self._socket = netlink_socket.subscribe(groups, socket.NETLINK_ROUTE)

    def sender_ports(self) -> set[int]:
        """Return the netlink ports that changed something since the last call; 0 where the sender is unknown.

        Changes to retired links are ignored.
        """
        ports: set[int] = set()
        for message in netlink_socket.pending(self._socket, _READ_BYTES):
            if message is None:
                ports.add(0)
                continue
            _, kind, _, _, port = netlink.HEADER.unpack_from(message)
            if kind != _RTM_DELNETCONF and not concerns_retired_link(kind, message[netlink.HEADER.size :]):
                ports.add(port)
        return ports

    def close(self) -> None:
        self._socket.close()


class PeerWatch:
    """Receives the changes of the namespaces at the other ends of the calling thread's veth pairs."""

    def __init__(self) -> None:
        self._socket = netlink_socket.subscribe(_PEER_GROUPS, socket.NETLINK_ROUTE)
        self._socket.setsockopt(_SOL_NETLINK, _LISTEN_ALL_NSID, 1)

    def changed_namespaces(self) -> set[int] | None:
        """Return the `Link.peer_namespace_id` of those that changed since the last call; None if any may have."""
        changed: set[int] = set()
        has_overflowed = False
        for _ in range(_MESSAGES_MAX):
            try:
                message, ancillary, _, _ = self._socket.recvmsg(_READ_BYTES, socket.CMSG_SPACE(4))
            except BlockingIOError:
                return None if has_overflowed else changed
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                has_overflowed = True
            else:
                if not _is_learned_neighbour(message):
                    changed.update(int.from_bytes(data, sys.byteorder) for _, _, data in ancillary)
        return None

    def close(self) -> None:
        self._socket.close()


def _is_learned_neighbour(message: bytes) -> bool:
    """ARP and neighbour discovery send these notifications constantly."""
    is_neighbour = netlink.HEADER.unpack_from(message)[1] == _NEW_NEIGHBOUR
    return is_neighbour and not int.from_bytes(message[_NEIGHBOUR_STATE], sys.byteorder) & _PERMANENT
