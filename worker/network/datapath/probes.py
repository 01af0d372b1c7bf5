"""Encode and decode the probe frames with which nodes test the data path, and their answers (pure).

A probe is UDP over IPv4, as network cards expect inside a tunnel, between the hardware addresses of two nodes' tunnels.
It goes to the group and port that RFC 4727 reserves for experiments. No host has joined that group, so its IP stack
drops the probe, and only the packet socket of `taps.py` receives it. Each frame is preceded by a `virtio_net_hdr`
(linux/virtio_net.h), which lets a packet socket offload the checksum to the card, as TCP and UDP sockets do.
"""

import struct
from enum import IntEnum
from ipaddress import IPv4Address
from typing import NamedTuple

from pyswarm.common import previous_release
from pyswarm.worker.network.model.tunnel_addressing import tunnel_address, tunnel_hardware_address

GROUP = IPv4Address("224.0.0.254")
GROUP_OFFSET = 30
"""The offset of the destination address in a frame."""

_PORT = 1021
_UDP = 17
_MAGIC = b"pyswarm probe"

_OFFLOAD = struct.Struct("=BBHHHH")
_NEEDS_CSUM = 1
_ETHERNET = struct.Struct("!6s6sH")
_IP = struct.Struct("!BBHHHBBH4s4s")
_DATAGRAM = struct.Struct("!HHHH")
_CHECKSUM_OFFSET = 6
_BODY = struct.Struct(f"!{len(_MAGIC)}sB?")
KEY_PREFIX_BYTES = 8
_NOTE = struct.Struct(f"!?{KEY_PREFIX_BYTES}s")
_NOTE_OFFSET = _IP.size + _DATAGRAM.size + _BODY.size
_SMALL_BYTES = _NOTE_OFFSET + _NOTE.size
_BYTES_MIN = _NOTE_OFFSET if previous_release.AGENTS_LACK_PATH_ENCRYPTION else _SMALL_BYTES


class Kind(IntEnum):
    """`OFFLOADED` is small, and leaves its checksum to the network card. `FULL` has the maximum packet size."""

    SMALL = 0
    OFFLOADED = 1
    FULL = 2


class Note(NamedTuple):
    """What the sender tells the receiver about their path. It counts only if it has come through WireGuard.

    `has_switched`: the sender no longer sends plain packets. `next_key` is the start of the receiver's next public key,
    once the sender accepts that.
    """

    has_switched: bool = False
    next_key: bytes = bytes(KEY_PREFIX_BYTES)


class Probe(NamedTuple):
    """An answer is always small and not offloaded, so that a fault is attributed to the right direction."""

    kind: Kind
    sender: int
    receiver: int
    is_answer: bool = False
    note: Note = Note()

    def answer(self) -> "Probe":
        return Probe(self.kind, self.receiver, self.sender, is_answer=True)


def encode(probe: Probe, *, full_bytes: int = 0) -> bytes:
    """Return the bytes to send on a packet socket. `full_bytes` is the length of a full packet."""
    kind = Kind.SMALL if probe.is_answer else probe.kind
    length = max(_SMALL_BYTES, full_bytes if kind is Kind.FULL else 0)
    source = IPv4Address(tunnel_address(probe.sender)).packed
    body = _BODY.pack(_MAGIC, probe.kind, probe.is_answer) + _NOTE.pack(*probe.note) + bytes(length - _SMALL_BYTES)

    def ip_header(checksum: int) -> bytes:
        return _IP.pack(0x45, 0, length, 0, 0, 1, _UDP, checksum, source, GROUP.packed)

    def datagram(checksum: int) -> bytes:
        return _DATAGRAM.pack(_PORT, _PORT, length - _IP.size, checksum) + body

    pseudo = _pseudo_header(source, length - _IP.size)
    if kind is Kind.OFFLOADED:
        offload = _OFFLOAD.pack(_NEEDS_CSUM, 0, 0, 0, _ETHERNET.size + _IP.size, _CHECKSUM_OFFSET)
        checksum = _sum(pseudo)
    else:
        offload = bytes(_OFFLOAD.size)
        checksum = 0xFFFF - _sum(pseudo + datagram(0)) or 0xFFFF
    ethernet = _ETHERNET.pack(_hardware_address(probe.receiver), _hardware_address(probe.sender), 0x0800)
    return offload + ethernet + ip_header(0xFFFF - _sum(ip_header(0))) + datagram(checksum)


def decode(received: bytes) -> Probe | None:
    """Return the probe in a received frame; None if it is not a probe or its checksum is wrong."""
    frame = received[_OFFLOAD.size :]
    packet = frame[_ETHERNET.size :]
    if len(packet) < _BYTES_MIN:
        return None
    receiver, sender, _ = _ETHERNET.unpack_from(frame)
    _, _, length, *_, source, _ = _IP.unpack_from(packet)
    datagram = packet[_IP.size : length]
    magic, kind, is_answer = _BODY.unpack_from(packet, _IP.size + _DATAGRAM.size)
    if magic != _MAGIC or kind not in tuple(Kind) or not _BYTES_MIN <= length <= len(packet):
        return None
    # Between VMs or namespaces of one host, the checksum is never computed, and the kernel does not require it.
    if not received[0] & _NEEDS_CSUM and _sum(_pseudo_header(source, len(datagram)) + datagram) != 0xFFFF:
        return None
    note = Note(*_NOTE.unpack_from(packet, _NOTE_OFFSET)) if length >= _SMALL_BYTES else Note()
    return Probe(Kind(kind), int.from_bytes(sender[2:]), int.from_bytes(receiver[2:]), is_answer, note)


def _hardware_address(node_number: int) -> bytes:
    return bytes.fromhex(tunnel_hardware_address(node_number).replace(":", ""))


def _pseudo_header(source: bytes, length: int) -> bytes:
    return source + GROUP.packed + struct.pack("!HH", _UDP, length)


def _sum(data: bytes) -> int:
    """Return the ones' complement sum of 16-bit words (RFC 1071), which equals the whole number modulo 65535."""
    return int.from_bytes(data + bytes(len(data) % 2)) % 0xFFFF or 0xFFFF
