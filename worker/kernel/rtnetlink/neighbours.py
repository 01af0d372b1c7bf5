"""Requests for permanent neighbours and VXLAN FDB entries (no I/O). Formats: linux/neighbour.h."""

import socket
import struct
from typing import NamedTuple

from pyswarm.worker.kernel.netlink import attributes
from pyswarm.worker.kernel.rtnetlink import wire
from pyswarm.worker.kernel.rtnetlink.wire import PUT, Request

_NEWNEIGH, _DELNEIGH, _GETNEIGH = 28, 29, 30
_DESTINATION, _HARDWARE, _LINK = 1, 2, 8
_PERMANENT = 0x80
_SELF = 0x02

_HEADER = struct.Struct("=BxxxiHBB")


class Neighbour(NamedTuple):
    """A permanent neighbour entry: the kernel never resolves it, and it does not count towards the neighbour limit."""

    link: int
    address: str
    hardware_address: str


class FdbEntry(NamedTuple):
    """A VXLAN device sends the frames for `hardware_address` to the machine at `remote`."""

    link: int
    hardware_address: str
    remote: str


def put_neighbour(neighbour: Neighbour) -> Request:
    header = _HEADER.pack(wire.family_of(neighbour.address), neighbour.link, _PERMANENT, 0, 0)
    return _NEWNEIGH, PUT, header + _address_attributes(neighbour.address, neighbour.hardware_address)


def del_neighbour(neighbour: Neighbour) -> Request:
    return _DELNEIGH, 0, put_neighbour(neighbour)[2]


def put_fdb_entry(entry: FdbEntry) -> Request:
    header = _HEADER.pack(socket.AF_BRIDGE, entry.link, _PERMANENT, _SELF, 0)
    return _NEWNEIGH, PUT, header + _address_attributes(entry.remote, entry.hardware_address)


def del_fdb_entry(entry: FdbEntry) -> Request:
    return _DELNEIGH, 0, put_fdb_entry(entry)[2]


def get_neighbours(link: int) -> Request:
    """Return a dump request for the neighbours of a link; 0 means all links."""
    return _GETNEIGH, 0, _HEADER.pack(socket.AF_UNSPEC, 0, 0, 0, 0) + (wire.number(_LINK, link) if link else b"")


def get_fdb_entries(link: int) -> Request:
    return _GETNEIGH, 0, _HEADER.pack(socket.AF_BRIDGE, link, 0, 0, 0)


def decode_neighbour(body: bytes) -> Neighbour | None:
    """Return None for an entry that is not permanent."""
    _, link, state, _, _ = _HEADER.unpack_from(body)
    if not state & _PERMANENT:
        return None
    attrs = attributes(body[_HEADER.size :])
    return Neighbour(link, wire.read_address(attrs[_DESTINATION]), attrs.get(_HARDWARE, b"").hex(":"))


def decode_fdb_entry(body: bytes) -> FdbEntry | None:
    """Return None for an entry without a remote address."""
    attrs = attributes(body[_HEADER.size :])
    if _DESTINATION not in attrs:
        return None
    return FdbEntry(_HEADER.unpack_from(body)[1], attrs[_HARDWARE].hex(":"), wire.read_address(attrs[_DESTINATION]))


def _address_attributes(address: str, hardware_address: str) -> bytes:
    return wire.address(_DESTINATION, address) + wire.hardware(_HARDWARE, hardware_address)
