"""Requests about the addresses of links, IPv4 and IPv6 (no I/O). Formats: linux/if_addr.h."""

import socket
import struct
from typing import NamedTuple

from pyswarm.worker.kernel.netlink import attribute, attributes
from pyswarm.worker.kernel.rtnetlink import wire
from pyswarm.worker.kernel.rtnetlink.wire import NEW, Request

_NEWADDR, _DELADDR, _GETADDR = 20, 21, 22
_ADDRESS, _LOCAL, _LABEL, _BROADCAST, _CACHE_INFO, _FLAGS = 1, 2, 3, 4, 6, 8
_REPLACE = 0x100
_NO_DUPLICATE_DETECTION, _NO_PREFIX_ROUTE = 0x02, 0x200
_SCOPE_LINK = 253

_HEADER = struct.Struct("=BBBBI")


class Address(NamedTuple):
    link: int
    address: str
    prefix_length: int


def new_address(
    index: int, address: str, prefix_length: int, *, has_route: bool = True, has_link_scope: bool = False
) -> Request:
    """Add an address to a link. It is usable at once, because duplicate address detection is skipped.

    With `has_route`, the kernel adds a route to the subnet. With `has_link_scope`, the address has link scope.
    """
    family = wire.family_of(address)
    flags = (0 if has_route else _NO_PREFIX_ROUTE) | (_NO_DUPLICATE_DETECTION if family == socket.AF_INET6 else 0)
    header = _HEADER.pack(family, prefix_length, 0, _SCOPE_LINK if has_link_scope else 0, index)
    body = header + wire.address(_LOCAL, address) + wire.address(_ADDRESS, address) + wire.number(_FLAGS, flags)
    if has_route and family == socket.AF_INET and prefix_length < 31:
        # Programs that broadcast read this attribute with getifaddrs(3).
        broadcast = int.from_bytes(socket.inet_aton(address)) | 0xFFFFFFFF >> prefix_length
        body += attribute(_BROADCAST, broadcast.to_bytes(4))
    return _NEWADDR, NEW, body


def renew_address(index: int, address: str, *, label: str, seconds: int) -> Request:
    """Set the remaining lifetime of an IPv4 /32 address. The kernel adds the address if it is missing."""
    _, _, body = new_address(index, address, 32)
    lifetimes = struct.pack("=IIII", seconds, seconds, 0, 0)
    return _NEWADDR, _REPLACE, body + attribute(_LABEL, label.encode() + b"\0") + attribute(_CACHE_INFO, lifetimes)


def del_address(index: int, address: str, prefix_length: int) -> Request:
    _, _, body = new_address(index, address, prefix_length)
    return _DELADDR, 0, body


def get_addresses(family: int, link: int) -> Request:
    """Return a dump request for the addresses of a link; 0 means all links."""
    return _GETADDR, 0, _HEADER.pack(family, 0, 0, 0, link)


def decode_labelled_address(body: bytes) -> tuple[Address, str] | None:
    """Return an IPv4 address and its label, which is the name of its link by default."""
    label = attributes(body[_HEADER.size :]).get(_LABEL, b"")
    address = decode_address(body)
    return None if address is None else (address, bytes(label).rstrip(b"\0").decode(errors="replace"))


def decode_address(body: bytes) -> Address | None:
    """Return None for an address that is neither IPv4 nor IPv6."""
    family, prefix_length, _, _, index = _HEADER.unpack_from(body)
    if family not in (socket.AF_INET, socket.AF_INET6):
        return None
    attrs = attributes(body[_HEADER.size :])
    return Address(index, wire.read_address(attrs.get(_LOCAL) or attrs.get(_ADDRESS)), prefix_length)
