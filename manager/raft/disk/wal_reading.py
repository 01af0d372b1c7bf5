"""Parse one WAL segment, and classify an invalid frame as a torn write or as corruption (no I/O).

wal.py defines the format. An invalid frame is a torn tail if no valid frame with a later sequence number follows it and
it looks torn: disks write whole sectors, and unwritten ones still hold the preallocated zeros. Otherwise the disk has
lost synced data, and no part of the log can be trusted. Input is untrusted: any bytes yield one of these two results.
"""

import struct
import zlib
from pathlib import Path
from typing import Final, NamedTuple

from pyswarm.manager.sealing.sealer import SALT_BYTES, TAG_BYTES, FileSealer, SealBroken
from pyswarm.proto.errors import RESET_STATE_REMEDY, Internal

MAGIC: Final = b"PYSWARMJ"
VERSION: Final = 3
LINK_BYTES: Final = TAG_BYTES
NO_LINK: Final = bytes(LINK_BYTES)
"""The link of a journal's first frame."""

_HEADER_FIELDS: Final = struct.Struct(f">8sIQQ{LINK_BYTES}s{SALT_BYTES}s")
_CHECK_BYTES: Final = 4
HEADER_BYTES: Final = _HEADER_FIELDS.size + _CHECK_BYTES
FRAME: Final = struct.Struct(f">IIQ{LINK_BYTES}s")
KIND: Final = b"journal"

_SEQUENCE_OFFSET: Final = 8
_BLOCK: Final = 1 << 16
_SECTOR_BYTES: Final = 512
_TORN_ZEROS: Final = bytes(8)


class JournalDamaged(Internal):
    """The journal is corrupt in a way that a torn write cannot explain."""

    remedy = f"Do not repair it by hand. {RESET_STATE_REMEDY}"


class SegmentHeader(NamedTuple):
    first_sequence: int
    link: bytes
    salt: bytes


def pack_header(number: int, header: SegmentHeader) -> bytes:
    """Return the first bytes of segment `number`: they are synced before its first frame is written."""
    fields = _HEADER_FIELDS.pack(MAGIC, VERSION, number, header.first_sequence, header.link, header.salt)
    return fields + zlib.crc32(fields).to_bytes(_CHECK_BYTES, "big")


def read_header(data: bytes, path: Path, number: int) -> SegmentHeader | None:
    """Return the header of segment `number`, or None if it was never completely written (so nothing follows it).

    Raises:
        JournalDamaged: the header is corrupt, or belongs to another format or segment.
    """
    fields, check = data[: _HEADER_FIELDS.size], data[_HEADER_FIELDS.size : HEADER_BYTES]
    if len(data) < HEADER_BYTES or zlib.crc32(fields) != int.from_bytes(check, "big"):
        if data[HEADER_BYTES:].strip(b"\0"):
            raise JournalDamaged(f"{path}, byte 0: the header is damaged, and frames follow it")
        return None
    magic, version, stored_number, first_sequence, link, salt = _HEADER_FIELDS.unpack(fields)
    if magic != MAGIC:
        raise JournalDamaged(f"{path}, byte 0: not a journal segment")
    if version != VERSION:
        raise JournalDamaged(
            f"{path} is of format {version}, this version reads {VERSION}",
            remedy="Run the version of pyswarm that wrote it.",
        )
    if stored_number != number:
        raise JournalDamaged(f"{path}, byte 0: it contains segment {stored_number}")
    return SegmentHeader(first_sequence, link, salt)


def open_frame(
    data: bytes, offset: int, sequence: int, link: bytes | None, keys: FileSealer
) -> tuple[bytes, int] | None:
    """Return the content of frame `sequence` at `offset` and where it ends, None when it is not valid.

    `link` is the expected tag of the previous frame; None accepts any.
    """
    if offset + FRAME.size > len(data):
        return None
    length, inverse, stored_sequence, stored_link = FRAME.unpack_from(data, offset)
    end = offset + FRAME.size + length
    if length ^ inverse != 0xFFFFFFFF or stored_sequence != sequence or length < TAG_BYTES or end > len(data):
        return None
    if link is not None and stored_link != link:
        return None
    header = data[:HEADER_BYTES] + data[offset : offset + FRAME.size]
    try:
        return keys.open(sequence, data[offset + FRAME.size : end], header), end
    except SealBroken:
        return None


def check_torn_tail(data: bytes, offset: int, sequence: int, keys: FileSealer, path: Path) -> None:
    """Raise JournalDamaged unless a crash explains the invalid frame `sequence` at `offset`.

    The invalid frame's length cannot be trusted, so every offset that might hold a later sequence number is tried.
    Candidates are found by their upper bytes, which nearly all sequence numbers in a segment share.
    """
    rest = data[offset:].rstrip(b"\0")
    for upper in {(sequence + 1) // _BLOCK, sequence // _BLOCK + 1}:
        prefix = upper.to_bytes(6, "big")
        at = rest.find(prefix)
        while at >= 0:
            start = offset + at - _SEQUENCE_OFFSET
            later = int.from_bytes(rest[at : at + 8], "big")
            # Skip the frame's own offset: a frame there with only a wrong link is not a later frame.
            if start >= offset and later > sequence and open_frame(data, start, later, None, keys) is not None:
                raise JournalDamaged(
                    f"{path}, byte {offset}: frame {sequence} is damaged, and the valid frame {later} "
                    f"follows it at byte {start}"
                )
            at = rest.find(prefix, at + 1)
    if rest and not _is_torn(data, offset):
        raise JournalDamaged(f"{path}, byte {offset}: frame {sequence} was written completely but is damaged")


def _is_torn(data: bytes, offset: int) -> bool:
    """Whether this looks like a torn write: one of its sectors still holds zeros."""
    sectors_end = -(-(offset + 1) // _SECTOR_BYTES) * _SECTOR_BYTES
    if sectors_end - offset < FRAME.size or len(data) - offset < FRAME.size:
        return True
    length, inverse, _, _ = FRAME.unpack_from(data, offset)
    end = offset + FRAME.size + length
    if length ^ inverse != 0xFFFFFFFF:
        # Both are in one sector, which is written atomically.
        return not data[offset : offset + FRAME.size].strip(b"\0")
    if end > len(data) or data[end - len(_TORN_ZEROS) : end] == _TORN_ZEROS:
        return True
    starts = range(sectors_end, end, _SECTOR_BYTES)
    return any(not data[start : min(start + _SECTOR_BYTES, end)].strip(b"\0") for start in starts)
