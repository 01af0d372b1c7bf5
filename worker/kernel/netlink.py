"""The framing that all netlink protocols share: headers and nested attributes.

Pure. Formats: netlink(7), linux/netlink.h.
"""

import struct
from collections.abc import Iterator

HEADER = struct.Struct("=IHHII")
"""A message's length, type, flags, sequence number and port id."""

REQUEST, ACK, DUMP = 0x1, 0x4, 0x300
ERROR, DONE = 2, 3

_ATTRIBUTE = struct.Struct("=HH")
_NESTED = 0x8000
_KIND_MASK = 0x3FFF


def message(kind: int, flags: int, number: int, body: bytes) -> bytes:
    return HEADER.pack(HEADER.size + len(body), kind, flags, number, 0) + body


def messages(datagram: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield (type, sequence number, body) of each message in a kernel response."""
    offset = 0
    while offset + HEADER.size <= len(datagram):
        length, kind, _, number, _ = HEADER.unpack_from(datagram, offset)
        yield kind, number, datagram[offset + HEADER.size : offset + length]
        offset += max(aligned(length), HEADER.size)


def attribute(kind: int, value: bytes) -> bytes:
    length = len(value)
    return _ATTRIBUTE.pack(4 + length, kind) + value + bytes(-length % 4)


def text(kind: int, value: str) -> bytes:
    return attribute(kind, value.encode() + b"\0")


def read_text(value: bytes | None) -> str:
    return (value or b"").rstrip(b"\0").decode(errors="replace")


def nested(kind: int, *attributes: bytes) -> bytes:
    """Return an attribute that holds others."""
    return attribute(kind | _NESTED, b"".join(attributes))


_read_header = _ATTRIBUTE.unpack_from


def attributes(body: bytes, *, until: int = -1) -> dict[int, bytes]:
    """Return the values of consecutive attributes by type, stopping after the one of type `until`."""
    values = {}
    offset, last = 0, len(body) - 4
    while offset <= last:
        length, kind = _read_header(body, offset)
        kind &= _KIND_MASK
        values[kind] = body[offset + 4 : offset + length]
        if kind == until:
            break
        offset += (length + 3) & ~3 or 4
    return values


def attribute_list(body: bytes) -> Iterator[bytes]:
    """Yield the values of consecutive attributes that all have one type."""
    offset = 0
    while offset + 4 <= len(body):
        length, _ = _read_header(body, offset)
        yield body[offset + 4 : offset + length]
        offset += aligned(length) or 4


def error_code(body: bytes) -> int:
    """Return the errno in the body of an ERROR message; 0 is an acknowledgement."""
    (negative,) = struct.unpack_from("=i", body)
    return -int(negative)


def aligned(length: int) -> int:
    return (length + 3) & ~3
