"""The common parts of rtnetlink requests: their shape, their flags, and value encoding (no I/O)."""

import socket
import struct
from ipaddress import IPv6Address

from pyswarm.worker.kernel.netlink import attribute

Request = tuple[int, int, bytes]
"""(message type, flags, body) of a request."""

_REPLACE, _EXCLUSIVE, _CREATE = 0x100, 0x200, 0x400
NEW = _CREATE | _EXCLUSIVE
"""Fails with EEXIST if the object exists."""
PUT = _CREATE | _REPLACE
"""Replaces the existing object."""


def number(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack("=I", value))


def hardware(kind: int, address: str) -> bytes:
    return attribute(kind, bytes.fromhex(address.replace(":", "")))


def address(kind: int, value: str) -> bytes:
    return attribute(kind, socket.inet_pton(family_of(value), value))


def family_of(value: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in value else socket.AF_INET


def read_number(value: bytes | None) -> int:
    return int(struct.unpack("=I", value)[0]) if value else 0


def read_address(value: bytes | None) -> str:
    if not value:
        return ""
    # Not `socket.inet_ntop`: importing PySyncObj replaces it with a Windows-only function.
    return socket.inet_ntoa(value) if len(value) == 4 else str(IPv6Address(value))
