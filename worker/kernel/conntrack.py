"""conntrack over netlink: list tracked connections and delete single entries.

The packet filter load-balances only the first packet of a flow; all others follow its conntrack entry, which lasts as
long as the flow is never idle for its timeout. Callers decide which entries are stale. For each query the kernel
walks its whole table, which all namespaces share, and returns only the matches. TCP connections that both ends have
closed are omitted. Formats: linux/netfilter/nfnetlink.h, linux/netfilter/nfnetlink_conntrack.h.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterator

from pyswarm.worker.kernel import netlink, netlink_socket
from pyswarm.worker.kernel.conntrack_entry import ConntrackEntry
from pyswarm.worker.kernel.netlink import attribute, attributes, nested
from pyswarm.worker.kernel.rtnetlink.wire import family_of, read_address

_GET, _DELETE = 0x101, 0x102
_ORIGINAL, _REPLY, _STATUS, _INFO, _MARK, _ID, _MARK_MASK, _FILTER, _STATUS_MASK = 1, 2, 3, 4, 8, 12, 21, 25, 26
_INFO_TCP, _TCP_STATE = 1, 1
_TCP_CLOSED_STATES = (b"\7", b"\10")
"""TIME_WAIT and CLOSE, the states of most entries of a busy port."""
_ADDRESSES, _PROTOCOL = 1, 2
_SOURCE, _DESTINATION, _SOURCE6, _DESTINATION6 = 1, 2, 3, 4
_NUMBER, _SOURCE_PORT, _DESTINATION_PORT = 1, 2, 3
_FILTER_ORIGINAL = 1
_BY_PROTOCOL, _BY_DESTINATION_PORT = 1 << 3, 1 << 5
_SEEN_REPLY = 1 << 1

_PROTOCOL_NUMBERS = {"tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP, "sctp": socket.IPPROTO_SCTP}
_PROTOCOL_NAMES = {number: name for name, number in _PROTOCOL_NUMBERS.items()}

_HEADER = struct.Struct("=BBH")


class Conntrack:
    """A netlink socket, bound to the network namespace of the thread that created it."""

    def __init__(self) -> None:
        self._socket = netlink_socket.new_socket()
        self._socket.bind((0, 0))

    def entries(
        self, port: int, *, protocol: str = "udp", family: int = socket.AF_INET, only_unanswered: bool = False
    ) -> list[ConntrackEntry]:
        """Return the entries whose first packet went to `port`, or with 0 to any port."""
        unanswered = attribute(_STATUS, bytes(4)) + attribute(_STATUS_MASK, struct.pack("!I", _SEEN_REPLY))
        # Kernels before 5.8 ignore the filter and return everything; filtering by status needs 5.15.
        dump = self._dump(family, _dump_filter(protocol, port) + (unanswered if only_unanswered else b""))
        return [
            entry
            for entry in dump
            if entry.protocol == protocol and port in (0, entry.port) and not (only_unanswered and entry.is_answered)
        ]

    def marked(self, mark: int, mask: int) -> list[ConntrackEntry]:
        """Return the IPv4 and IPv6 entries whose mark has the bits of `mark` within `mask`."""
        criteria = attribute(_MARK, struct.pack("!I", mark)) + attribute(_MARK_MASK, struct.pack("!I", mask))
        return list(self._dump(socket.AF_UNSPEC, criteria))

    def delete(self, entry: ConntrackEntry) -> None:
        """Delete an entry, so that the next packet is treated as a first one. Does nothing if it is gone."""
        body = _HEADER.pack(family_of(entry.address), 0, 0) + entry.key
        code = netlink_socket.send_request(self._socket, netlink.message(_DELETE, netlink.REQUEST, 2, body))
        if code not in (0, errno.ENOENT):
            raise OSError(code, f"conntrack: {os.strerror(code)}")

    def close(self) -> None:
        self._socket.close()

    def _dump(self, family: int, criteria: bytes) -> Iterator[ConntrackEntry]:
        request = netlink.message(_GET, netlink.REQUEST | netlink.DUMP, 1, _HEADER.pack(family, 0, 0) + criteria)
        for body in netlink_socket.dump(self._socket, request, action="list conntrack entries"):
            entry = attributes(body[_HEADER.size :])
            if (
                attributes(attributes(entry.get(_INFO, b"")).get(_INFO_TCP, b"")).get(_TCP_STATE)
                not in _TCP_CLOSED_STATES
            ):
                yield _decode(entry)


def _dump_filter(protocol: str, port: int) -> bytes:
    parts, fields = [attribute(_NUMBER, bytes([_PROTOCOL_NUMBERS[protocol]]))], _BY_PROTOCOL
    if port:
        parts.append(attribute(_DESTINATION_PORT, struct.pack("!H", port)))
        fields |= _BY_DESTINATION_PORT
    flags = attribute(_FILTER_ORIGINAL, struct.pack("=I", fields))
    return nested(_ORIGINAL, nested(_PROTOCOL, *parts)) + nested(_FILTER, flags)


def _decode(entry: dict[int, bytes]) -> ConntrackEntry:
    original, reply = attributes(entry[_ORIGINAL]), attributes(entry[_REPLY])
    ips, reply_ips = attributes(original[_ADDRESSES]), attributes(reply[_ADDRESSES])
    proto, reply_proto = attributes(original[_PROTOCOL]), attributes(reply[_PROTOCOL])
    return ConntrackEntry(
        address=read_address(ips.get(_DESTINATION) or ips[_DESTINATION6]),
        port=_number(proto.get(_DESTINATION_PORT)),
        backend_address=read_address(reply_ips.get(_SOURCE) or reply_ips[_SOURCE6]),
        backend_port=_number(reply_proto.get(_SOURCE_PORT)),
        key=nested(_ORIGINAL, entry[_ORIGINAL]) + attribute(_ID, entry[_ID]),
        protocol=_PROTOCOL_NAMES.get(proto[_NUMBER][0]) or str(proto[_NUMBER][0]),
        source=read_address(ips.get(_SOURCE) or ips[_SOURCE6]),
        source_port=_number(proto.get(_SOURCE_PORT)),
        is_answered=bool(_number(entry.get(_STATUS)) & _SEEN_REPLY),
        mark=_number(entry.get(_MARK)),
    )


def _number(packed: bytes | None) -> int:
    return int.from_bytes(packed or b"", "big")
