"""List nftables tables and listening sockets over netlink, in the calling thread's namespace.

The alternatives are slow. libnftables reads every map element before it lists tables, which takes 0.4 s for 20,000
elements. Reading `/proc/net/tcp` walks the whole connection table, which takes 8 ms even if it is empty. Formats:
linux/netfilter/nf_tables.h, linux/inet_diag.h.
"""

import errno
import socket
import struct
from collections import Counter
from collections.abc import Collection
from contextlib import nullcontext
from typing import NamedTuple

from pyswarm.worker.kernel import netlink, netlink_socket, nftnetlink
from pyswarm.worker.kernel.netlink import read_text
from pyswarm.worker.kernel.nftnetlink import GET_CHAIN, GET_ELEMENTS, GET_FLOWTABLE, GET_RULE, GET_TABLE
from pyswarm.worker.kernel.scripts import Table

_TABLE_NAME, _RULE_CHAIN, _CHAIN_NAME, _CHAIN_HOOK = 1, 2, 3, 4
_TABLE_FLAGS, _TABLE_HANDLE = 2, 4
_SET_NAME, _SET_ELEMENTS = 2, 3
_ELEMENT_KEY, _ELEMENT_EXPIRATION, _KEY_VALUE = 1, 5, 1

_SOCKETS, _GET_SOCKETS = 4, 20
_SOCKETS_REQUEST = struct.Struct("=BBxxI48x")
_SOCKET_SOURCE = struct.Struct("!4xH2x16s")
_LISTENING = 1 << 10


def tables(sock: socket.socket | None = None) -> frozenset[Table]:
    """Return all nftables tables, including those of other programs; none on a kernel without nftables.

    `sock` is a netfilter socket to use instead of a new one.
    """
    try:
        return frozenset(table for table, _ in _dump_nftables(GET_TABLE, "", sock=sock))
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):
            raise
        return frozenset()


def has_flowtables() -> bool:
    """Whether any table has a flowtable, which forwards packets past all later hooks."""
    return bool(_dump_nftables(GET_FLOWTABLE, ""))


def expirations(table: Table, name: str, sock: socket.socket) -> dict[bytes, float]:
    """Return the seconds that each key of a set with a timeout has left; nothing if there is no such set."""
    criteria = netlink.text(_TABLE_NAME, table.name) + netlink.text(_SET_NAME, name)
    try:
        responses = _dump_nftables(GET_ELEMENTS, table.family, criteria, sock=sock)
    except FileNotFoundError:
        return {}

    seconds_left = {}
    for _, response in responses:
        for element in map(netlink.attributes, netlink.attribute_list(response[_SET_ELEMENTS])):
            key = netlink.attributes(element[_ELEMENT_KEY])[_KEY_VALUE]
            seconds_left[key] = int.from_bytes(element.get(_ELEMENT_EXPIRATION, b""), "big") / 1000
    return seconds_left


class RuleCounts:
    """A snapshot of the number of rules in each chain of these tables, to detect later whether any were removed."""

    def __init__(self, tables: Collection[Table] = ()) -> None:
        self._tables = frozenset(tables)
        self._chains = _chains(self._tables)
        self._identities = _identities(self._tables)

    def is_intact(self) -> bool:
        """Whether no rule is missing. Chains without a hook may come and go; such a chain has at least one rule.

        A table is not intact if it was disabled, or if a reload replaced it with a saved copy with outdated ports.
        """
        if _identities(self._tables) != self._identities:
            return False
        current = _chains(self._tables)
        lacks_hook = any(chain.has_hook and key not in current for key, chain in self._chains.items())
        expected = {key: chain.rules for key, chain in self._chains.items()}
        lacks_rule = any(chain.rules < max(expected.get(key, 1), 1) for key, chain in current.items())
        return not lacks_hook and not lacks_rule and self._tables == {table for table, _ in current}


def listening_tcp_sockets() -> list[tuple[bytes, int]]:
    """Return each listening socket's packed address and port. Raises OSError on a kernel without `tcp_diag`."""
    sockets: list[tuple[bytes, int]] = []
    with netlink_socket.new_socket(_SOCKETS) as sock:
        for family, address_bytes in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
            query = _SOCKETS_REQUEST.pack(family, socket.IPPROTO_TCP, _LISTENING)
            request = netlink.message(_GET_SOCKETS, netlink.REQUEST | netlink.DUMP, 1, query)
            sources = map(_SOCKET_SOURCE.unpack_from, netlink_socket.dump(sock, request, action="list sockets"))
            sockets += [(address[:address_bytes], port) for port, address in sources]
    return sockets


class _Chain(NamedTuple):
    has_hook: bool
    rules: int


def _identities(tables: Collection[Table]) -> dict[Table, tuple[bytes, bytes]]:
    """Return the handle, which the kernel never reuses, and the flags of each of these tables that exists."""
    existing = _dump_nftables(GET_TABLE, "") if tables else ()
    return {table: (attrs[_TABLE_HANDLE], attrs[_TABLE_FLAGS]) for table, attrs in existing if table in tables}


def _chains(tables: Collection[Table]) -> dict[tuple[Table, bytes], _Chain]:
    rules = Counter(
        (table, attrs[_RULE_CHAIN])
        for table in tables
        for _, attrs in _dump_nftables(GET_RULE, table.family, netlink.text(_TABLE_NAME, table.name))
    )
    return {
        (table, attrs[_CHAIN_NAME]): _Chain(_CHAIN_HOOK in attrs, rules[table, attrs[_CHAIN_NAME]])
        for family in {table.family for table in tables}
        for table, attrs in _dump_nftables(GET_CHAIN, family)
        if table in tables
    }


def _dump_nftables(
    kind: int, family: str, criteria: bytes = b"", *, sock: socket.socket | None = None
) -> list[tuple[Table, dict[int, bytes]]]:
    """Return the table and the attributes of each table, chain, rule or batch of elements."""
    request = nftnetlink.message(kind, family, criteria, flags=netlink.DUMP)
    with nullcontext(sock) if sock else netlink_socket.new_socket() as connection:
        responses = map(nftnetlink.read, netlink_socket.dump(connection, request, action="list nftables objects"))
        return [(Table(nft_name, read_text(attrs[_TABLE_NAME])), attrs) for nft_name, attrs in responses]
