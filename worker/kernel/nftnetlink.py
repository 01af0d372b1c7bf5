"""Hand-encoded nftables netlink messages (pure), for the operations that every container needs.

libnftables reads the kernel's tables before each script, which takes several times as long as executing it. Formats:
linux/netfilter/nfnetlink.h and nf_tables.h.
"""

from collections.abc import Iterable
from functools import cache

from pyswarm.worker.kernel import netlink
from pyswarm.worker.kernel.netlink import attribute, nested, text
from pyswarm.worker.kernel.scripts import Table

GET_TABLE, GET_CHAIN, GET_RULE, GET_ELEMENTS, GET_GENERATION, GET_FLOWTABLE = 1, 4, 7, 13, 16, 23

_CREATE = 0x400
_BEGIN, _END, _NFTABLES = 16, 17, 10
_NEW_ELEMENTS, _DELETE_ELEMENTS = 12, 14
_FAMILIES = {"": 0, "inet": 1, "ip": 2, "netdev": 5, "bridge": 7, "ip6": 10}
_FAMILY_NAMES = {number: nft_name for nft_name, number in _FAMILIES.items()}
_HEAD_BYTES = 4

TABLE_DELETED = _NFTABLES << 8 | 2
"""The type of the kernel's notification `NFT_MSG_DELTABLE`."""


def message(kind: int, family: str, attributes: bytes = b"", *, flags: int = 0) -> bytes:
    """Return a request for a family, given by its nft name; "" means all families."""
    header = bytes([_FAMILIES[family], 0, 0, 0])
    return netlink.message(_NFTABLES << 8 | kind, netlink.REQUEST | flags, 0, header + attributes)


def read(body: bytes) -> tuple[str, dict[int, bytes]]:
    """Return the family and the attributes of a response."""
    return _FAMILY_NAMES.get(body[0], ""), netlink.attributes(body[_HEAD_BYTES:])


def transaction(messages: Iterable[bytes]) -> bytes:
    """Return a batch that the kernel applies atomically. It responds only to messages that it rejects."""
    begin, end = (netlink.message(kind, netlink.REQUEST, 0, _NFTABLES.to_bytes(_HEAD_BYTES)) for kind in (_BEGIN, _END))
    return b"".join([begin, *messages, end])


def element(table: Table, name: str, parts: Iterable[bytes], *, is_removed: bool) -> bytes:
    """Return the message that adds an element to a set, or deletes it. Several `parts` are a concatenation."""
    first, *others = parts
    key = b"".join(part.ljust(netlink.aligned(len(part)), b"\0") for part in (first, *others)) if others else first
    return _element_prefix(table, name, len(key), is_removed) + key + bytes(-len(key) % 4)


@cache
def _element_prefix(table: Table, name: str, key_bytes: int, is_removed: bool) -> bytes:
    attributes = text(1, table.name) + text(2, name) + nested(3, nested(1, nested(1, attribute(1, bytes(key_bytes)))))
    kind, flags = (_DELETE_ELEMENTS, 0) if is_removed else (_NEW_ELEMENTS, _CREATE)
    return message(kind, table.family, attributes, flags=flags)[: -netlink.aligned(key_bytes)]
