"""The write-ahead log (WAL): encrypted frames in numbered segment files, with one fdatasync per frame.

    segment = header (magic, version, number, first frame's sequence, link, salt, checksum) frame*
    frame   = length, ~length, sequence, link, AES-256-GCM(content) with both headers as additional data

A link is the authentication tag of the previous frame, also across segments. Each frame thus authenticates all earlier
ones, so none can be substituted, not even from a diverged copy of the same journal. Every segment has a separate key
(see `sealing`). A segment is never appended to after a restart, so no key encrypts two frames with the same sequence
number. Each frame is synced before the next is written, so only the last can be torn. A bad frame ends its segment, and
the next segment's header proves that nothing valid is missing; anything else is rejected as corruption. journal.py
defines the frames' content, and wal_reading.py parses and validates a segment.

Blocking; call it from one thread at a time.
"""

from collections.abc import Generator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.manager.raft.disk.files import REAL_DISK, Disk
from pyswarm.manager.raft.disk.wal_reading import (
    FRAME,
    HEADER_BYTES,
    KIND,
    LINK_BYTES,
    NO_LINK,
    JournalDamaged,
    SegmentHeader,
    check_torn_tail,
    open_frame,
    pack_header,
    read_header,
)
from pyswarm.manager.sealing.sealer import TAG_BYTES, FileSealer, SealBroken, Sealer

__all__ = ["JournalDamaged", "Wal"]

_SUFFIX: Final = ".wal"


@dataclass
class _Segment:
    number: int
    path: Path
    mark: int = 0
    """The highest log index in it."""
    size: int = 0
    """The segment's size in bytes, set once it is complete."""
    salt: bytes = b""


class Wal:
    """The segments of one journal. Read them with `recover` first, then append."""

    def __init__(
        self,
        directory: Path,
        sealer: Sealer,
        *,
        segment_bytes: int,
        disk: Disk = REAL_DISK,
        entropy: Entropy = SYSTEM_ENTROPY,
    ) -> None:
        self._directory = directory
        self._sealer = sealer
        self._segment_bytes = segment_bytes
        self._disk = disk
        self._entropy = entropy
        self._segments: list[_Segment] = []
        self._sequence = 0
        self._link = NO_LINK
        self._descriptor: int | None = None
        self._offset = 0
        self._capacity = 0
        self._header = b""
        self._keys: FileSealer | None = None

    def recover(self) -> Iterator[tuple[int, bytes]]:
        """Yield (segment, content) for every frame, in order, and truncate a torn tail.

        Everything read is durable when the iterator ends. A frame that a killed process wrote without syncing could
        vanish at the next power failure, so it is synced before use. It is also rewritten first: after a failed
        write-back, the kernel marks the pages clean and a sync would do nothing. This can only affect the last frame,
        because nothing is appended after a failure.

        Raises:
            JournalDamaged: data is missing or altered in a way that no crash explains.
        """
        self._disk.make_directory(self._directory)
        self._segments = self._find_segments()
        for position, segment in enumerate(list(self._segments)):
            is_last = position == len(self._segments) - 1
            descriptor = self._disk.open(segment.path)
            try:
                data = self._disk.read(descriptor, self._disk.size(descriptor), 0)
                header = read_header(data, segment.path, segment.number)
                if header is None and not is_last:
                    raise JournalDamaged(f"{segment.path}, byte 0: no valid header, and a later segment exists")
                if header is not None:
                    self._check_continuity(position, segment, header)
                    last, end = yield from self._frames(data, segment, header)
                    segment.size = end
                    if end < len(data):
                        self._disk.truncate(descriptor, end)
                    if is_last:
                        self._disk.write(descriptor, data[last:end], last)
                        self._disk.sync(descriptor)
                        if end > HEADER_BYTES:
                            continue
            finally:
                self._disk.close(descriptor)
            if is_last:
                # The crash came before its first frame was synced: it holds nothing, and its number is free again.
                self._disk.unlink(segment.path)
                self._segments.remove(segment)
        self._disk.sync_directory(self._directory)

    def _find_segments(self) -> list[_Segment]:
        segments = []
        for name in self._disk.names(self._directory):
            stem = name.removesuffix(_SUFFIX)
            if stem != name:
                if not stem.isdecimal():
                    raise JournalDamaged(f"{self._directory / name} is not a segment of this journal")
                segments.append(_Segment(int(stem), self._directory / name))
        return sorted(segments, key=lambda segment: segment.number)

    def _check_continuity(self, position: int, segment: _Segment, header: SegmentHeader) -> None:
        if position and segment.number != self._segments[position - 1].number + 1:
            raise JournalDamaged(f"the segment before {segment.path} is missing")
        if position and header.first_sequence != self._sequence:
            raise JournalDamaged(
                f"frames {self._sequence} to {header.first_sequence - 1} are missing before {segment.path}"
            )
        if position and header.link != self._link:
            raise JournalDamaged(f"{segment.path}, byte 0: it does not continue the segment before it")

    def _frames(
        self, data: bytes, segment: _Segment, header: SegmentHeader
    ) -> Generator[tuple[int, bytes], None, tuple[int, int]]:
        """Yield the segment's frames; return where the last one begins and ends."""
        segment.salt = header.salt
        try:
            keys = self._sealer.for_file(KIND, header.salt)
        except SealBroken as error:
            raise JournalDamaged(f"{segment.path} is {error.message}") from error
        last = end = HEADER_BYTES
        sequence, link = header.first_sequence, header.link
        while (opened := open_frame(data, end, sequence, link, keys)) is not None:
            last, (content, end) = end, opened
            link = data[end - LINK_BYTES : end]
            sequence += 1
            yield segment.number, content
        check_torn_tail(data, end, sequence, keys, segment.path)
        self._sequence, self._link = sequence, link
        return last, end

    def set_mark(self, number: int, mark: int) -> None:
        """Record the highest log index in a recovered segment."""
        for segment in self._segments:
            if segment.number == number:
                segment.mark = max(segment.mark, mark)

    @property
    def used_bytes(self) -> int:
        """Bytes used by frames on disk, excluding preallocated space. Safe to call from any thread."""
        return sum(segment.size for segment in tuple(self._segments)) + (self._offset if self._descriptor else 0)

    def append(self, content: bytes, mark: int) -> None:
        """Write one frame and return when it is on the disk. `mark` is the highest log index in it.

        Raises:
            OSError: it may or may not be on the disk; nothing may be appended any more.
        """
        if not self._has_space_for(content):
            self._roll(_frame_bytes(content))
        assert self._descriptor is not None
        offset = self._offset
        self._disk.write(self._descriptor, self._seal(content, mark), offset)
        self._disk.sync(self._descriptor)

    def _has_space_for(self, content: bytes) -> bool:
        return self._descriptor is not None and self._offset + _frame_bytes(content) <= self._capacity

    def _seal(self, content: bytes, mark: int) -> bytes:
        """Return the next frame, which counts as appended from then on."""
        assert self._keys is not None
        length = len(content) + TAG_BYTES
        head = FRAME.pack(length, ~length & 0xFFFFFFFF, self._sequence, self._link)
        sealed = self._keys.seal(self._sequence, content, self._header + head)
        frame = head + sealed
        self._offset += len(frame)
        self._sequence += 1
        self._link = sealed[-LINK_BYTES:]
        self._segments[-1].mark = max(self._segments[-1].mark, mark)
        return frame

    def remove_below(self, index: int) -> None:
        """Delete the oldest segments as long as all their entries lie below `index`; never the one in use."""
        while len(self._segments) > 1 and self._segments[0].mark < index:
            self._disk.unlink(self._segments.pop(0).path)
            # Sync after each deletion: if a power cut kept an older segment but not a newer one, it would look corrupt.
            self._disk.sync_directory(self._directory)

    @property
    def salts(self) -> list[bytes]:
        """The salts of all segments, which identify the data keys needed to read them."""
        return [segment.salt for segment in self._segments]

    def end_segment(self) -> None:
        """Make the next frame start a new segment, with a new key."""
        self.close()

    def close(self) -> None:
        if self._descriptor is not None:
            self._disk.truncate(self._descriptor, self._offset)
            self._disk.close(self._descriptor)
            self._descriptor = None
            self._segments[-1].size = self._offset

    def _roll(self, needed: int) -> None:
        self.close()
        number = self._segments[-1].number + 1 if self._segments else 1
        path = self._directory / f"{number:012d}{_SUFFIX}"
        salt = self._sealer.new_salt(self._entropy)
        self._capacity = max(self._segment_bytes, HEADER_BYTES + needed)
        self._descriptor = self._disk.create(path, self._capacity)
        self._header = pack_header(number, SegmentHeader(self._sequence, self._link, salt))
        self._keys = self._sealer.for_file(KIND, salt)
        self._disk.write(self._descriptor, self._header, 0)
        self._disk.sync(self._descriptor)
        self._disk.sync_directory(self._directory)
        self._offset = HEADER_BYTES
        self._segments.append(_Segment(number, path, salt=salt))


def _frame_bytes(content: bytes) -> int:
    return FRAME.size + len(content) + TAG_BYTES
