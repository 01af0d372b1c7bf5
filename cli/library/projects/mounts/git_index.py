"""List the paths in a git index of version 2, 3 or 4, also a split one: see gitformat-index(5).

No library does this. dulwich 1.2 fails on a split index, and in version 4 on a path that follows a long one. It is
also 9 MB. The git program may be missing.
"""

import hashlib
import struct
from pathlib import Path
from typing import NamedTuple

_STAT_BYTES = 40
_EXTENDED_FLAG = 0x4000
_WORD_BITS = 64


class _Index(NamedTuple):
    names: list[bytes]
    link: bytes
    """The `link` extension of a split index: the hash of the shared index, and a bitmap of its deleted entries."""


def read_index(file: Path, *, algorithm: str) -> list[bytes]:
    """Return the tracked paths. `algorithm` is the repository's object format. Raises OSError, ValueError."""
    hash_bytes = hashlib.new(algorithm, usedforsecurity=False).digest_size
    try:
        index = _parse(file.read_bytes(), algorithm)
        shared_hash = index.link[:hash_bytes]
        if not any(shared_hash):
            return index.names

        shared = _parse(file.with_name(f"sharedindex.{shared_hash.hex()}").read_bytes(), algorithm)
        deleted = _set_bits(index.link[hash_bytes:], count=len(shared.names))
    except (IndexError, struct.error) as error:
        raise ValueError("it is truncated") from error

    kept = [name for position, name in enumerate(shared.names) if position not in deleted]
    # An entry without a name replaces one of the shared index.
    return kept + [name for name in index.names if name]


def _parse(content: bytes, algorithm: str) -> _Index:
    signature, version, count = struct.unpack_from(">4sII", content)
    if signature != b"DIRC" or version not in (2, 3, 4):
        raise ValueError("it is not an index of version 2, 3 or 4")

    checksum = hashlib.new(algorithm, usedforsecurity=False)
    content, stored_checksum = content[: -checksum.digest_size], content[-checksum.digest_size :]
    checksum.update(content)
    if any(stored_checksum) and stored_checksum != checksum.digest():  # with `index.skipHash`, git writes zeros
        raise ValueError("its checksum is wrong")

    names, offset = [b""], 12
    for _ in range(count):
        name, offset = _entry(content, offset, version=version, hash_bytes=checksum.digest_size, previous=names[-1])
        names.append(name)

    link = b""
    while offset < len(content):
        signature, size = struct.unpack_from(">4sI", content, offset)
        offset += 8 + size
        if signature == b"link":
            link = content[offset - size : offset]
    return _Index(names[1:], link)


def _entry(content: bytes, start: int, *, version: int, hash_bytes: int, previous: bytes) -> tuple[bytes, int]:
    """Return the name of the entry at `start`, and the offset of the next entry."""
    offset = start + _STAT_BYTES + hash_bytes
    (flags,) = struct.unpack_from(">H", content, offset)
    offset += 4 if flags & _EXTENDED_FLAG else 2
    if version < 4:
        end = content.index(b"\0", offset)
        return content[offset:end], start + (end - start + 8) // 8 * 8

    # The name replaces some bytes at the end of the previous one.
    replaced = content[offset] & 0x7F
    while content[offset] & 0x80 and replaced <= len(previous):
        offset += 1
        replaced = (replaced + 1) << 7 | content[offset] & 0x7F
    end = content.index(b"\0", offset + 1)
    return previous[: len(previous) - replaced] + content[offset + 1 : end], end + 1


def _set_bits(bitmap: bytes, *, count: int) -> set[int]:
    """Return the positions that are set in an EWAH bitmap of `count` bits.

    Each marker word stands for a run of words whose bits are all equal, and says how many literal words follow it.
    """
    (word_count,) = struct.unpack_from(">4xI", bitmap)
    words = struct.unpack_from(f">{word_count}Q", bitmap, 8)

    positions: set[int] = set()
    position = index = 0
    while index < len(words):
        marker = words[index]
        run_bits, literal_count = (marker >> 1 & 0xFFFFFFFF) * _WORD_BITS, marker >> 33
        if marker & 1:
            positions.update(range(position, min(position + run_bits, count)))
        position += run_bits

        for word in words[index + 1 : index + 1 + literal_count]:
            positions.update(position + bit for bit in range(_WORD_BITS) if word >> bit & 1)
            position += _WORD_BITS
        index += 1 + literal_count
    return positions
