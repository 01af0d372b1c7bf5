"""Two lists that are asked of the kernel itself, in the calling thread's namespace, because the usual ways are dear.

libnftables reads every element of every map before it lists tables, which takes 0.4 s with 20,000 of them. To show the
sockets that listen, `/proc/net/tcp` walks the table of all connections, which takes 8 ms however few there are.
Formats: linux/netfilter/nf_tables.h, linux/inet_diag.h.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterator

from pyswarm.worker.network import netlink
from pyswarm.worker.network.scripts import Table

_SOCKETS, _NETFILTER = 4, 12
_GET_SOCKETS, _GET_TABLES = 20, 10 << 8 | 1
_TABLE_NAME = 1
_ANY_FAMILY = bytes(4)
_FAMILY_WORDS = {1: "inet", 2: "ip", 5: "netdev", 7: "bridge", 10: "ip6"}

_SOCKETS_WANTED = struct.Struct("=BBxxI48x")
_SOCKET_PORT = struct.Struct("!4xH")
_LISTENING = 1 << 10

_ANSWER_BYTES = 64 * 1024


def tables() -> frozenset[Table]:
    """Return the packet filter's tables, whoever has made them; none on a kernel without nftables."""
    try:
        told = list(_dumped(_NETFILTER, _GET_TABLES, _ANY_FAMILY))
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):
            raise
        return frozenset()
    found = set()
    for body in told:
        name = netlink.attributes(body[len(_ANY_FAMILY) :])[_TABLE_NAME].rstrip(b"\0")
        found.add(Table(_FAMILY_WORDS.get(body[0], ""), name.decode(errors="replace")))
    return frozenset(found)


def listening_tcp_ports() -> set[int]:
    """Return them for IPv4 and IPv6. Raises OSError on a kernel without `tcp_diag`."""
    return {
        _SOCKET_PORT.unpack_from(body)[0]
        for family in (socket.AF_INET, socket.AF_INET6)
        for body in _dumped(_SOCKETS, _GET_SOCKETS, _SOCKETS_WANTED.pack(family, socket.IPPROTO_TCP, _LISTENING))
    }


def _dumped(protocol: int, kind: int, request: bytes) -> Iterator[bytes]:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol) as door:
        door.send(netlink.message(kind, netlink.REQUEST | netlink.DUMP, 1, request))
        while True:
            for answer, _, body in netlink.messages(door.recv(_ANSWER_BYTES)):
                if answer not in (netlink.DONE, netlink.ERROR):
                    yield body
                elif code := netlink.refusal(body):
                    raise OSError(code, f"netlink dump of type {kind}: {os.strerror(code)}")
                else:
                    return
