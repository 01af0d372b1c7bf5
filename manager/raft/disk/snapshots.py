"""Raft snapshot files: the state machine's chunks in encrypted frames, written atomically.

    file  = magic, version, salt, frame*
    frame = length, AES-256-GCM(kind byte, content): a header, chunks, and an end frame with the frame count

A snapshot is written to a temporary file, synced, verified by reading it back, and renamed; then its directory is
synced. Only then are older snapshots and covered journal segments deleted. It is synced incrementally, so that the
journal's small syncs never queue behind the whole file. The same frames, decrypted, are sent to a lagging follower
(install.py), which encrypts them under its key.

Blocking; the engine calls it from a thread. The exception is a follower adding received frames on its event loop, which
writes but does not sync.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.manager.raft.disk.files import REAL_DISK, Disk
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.codec import Entry
from pyswarm.manager.sealing.sealer import SALT_BYTES, FileSealer, SealBroken, Sealer
from pyswarm.proto.errors import RESET_STATE_REMEDY, Internal

_PREAMBLE: Final = struct.Struct(f">8sI{SALT_BYTES}s")
_MAGIC: Final = b"PYSWARMS"
_VERSION: Final = 2
_LENGTH_BYTES: Final = 4
_KIND: Final = b"snapshot"
_PREFIX: Final = "snapshot-"
_TEMPORARY_SUFFIX: Final = ".new"

HEADER, CHUNK, END = b"H", b"P", b"E"
FRAME_BYTES_MAX: Final = 1024 * 1024

_BUFFER_BYTES: Final = 256 * 1024
_SYNC_BYTES: Final = 8 * 1024 * 1024


class RaftSnapshotDamaged(Internal):
    remedy = RESET_STATE_REMEDY


class SnapshotHeader(Struct, frozen=True, array_like=True):
    """Snapshot metadata: `last` is the last entry covered, `before` the one before it, `members` those at `last`."""

    before: Entry
    last: Entry
    members: tuple[Member, ...]
    removed: tuple[str, ...] = ()
    """The raft ids of members removed up to `last`, oldest first: they never come back."""

    @property
    def index(self) -> int:
        return self.last[1]

    @property
    def term(self) -> int:
        return self.last[2]


_encoder = msgspec.msgpack.Encoder()
_header_decoder = msgspec.msgpack.Decoder(SnapshotHeader)


def encode_header(header: SnapshotHeader) -> bytes:
    """Return the first frame of a snapshot."""
    return HEADER + _encoder.encode(header)


def decode_header(frame: bytes) -> SnapshotHeader:
    """Raises RaftSnapshotDamaged."""
    if not frame.startswith(HEADER):
        raise RaftSnapshotDamaged("a snapshot does not begin with its header")
    try:
        return _header_decoder.decode(memoryview(frame)[1:])
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise RaftSnapshotDamaged(f"the header of a snapshot cannot be read: {error}") from error


class SnapshotWriter:
    """Writes one snapshot: `add` its frames in order, then `sync` and `publish`, or `abort`."""

    def __init__(self, path: Path, temporary_path: Path, sealer: Sealer, entropy: Entropy, disk: Disk) -> None:
        self._path = path
        self._temporary_path = temporary_path
        self._sealer = sealer
        self._disk = disk
        salt = sealer.new_salt(entropy)
        self._preamble = _PREAMBLE.pack(_MAGIC, _VERSION, salt)
        self._keys = sealer.for_file(_KIND, salt)
        self._number = 0
        self._is_ended = False
        self._buffer = bytearray(self._preamble)
        self._offset = 0
        self._synced = 0
        self._descriptor: int | None = disk.create(temporary_path, 0)

    def add(self, frame: bytes) -> None:
        """Write one frame: kind byte and content. Raises RaftSnapshotDamaged if it is not valid at this position."""
        kind = frame[:1]
        if self._is_ended or (kind == HEADER) != (self._number == 0) or len(frame) > FRAME_BYTES_MAX * 4:
            raise RaftSnapshotDamaged(f"frame {self._number} of a snapshot cannot be {kind!r}")
        if kind == END:
            if frame[1:] != self._number.to_bytes(8, "big"):
                raise RaftSnapshotDamaged("a snapshot's trailer has the wrong frame count")
            self._is_ended = True
        elif kind not in (HEADER, CHUNK):
            raise RaftSnapshotDamaged(f"frame {self._number} of a snapshot has the unknown kind {kind!r}")
        sealed = self._keys.seal(self._number, frame, self._preamble)
        self._buffer += len(sealed).to_bytes(_LENGTH_BYTES, "big")
        self._buffer += sealed
        self._number += 1
        if len(self._buffer) >= _BUFFER_BYTES:
            self._write_buffer()

    def add_end(self) -> None:
        self.add(END + self._number.to_bytes(8, "big"))

    def sync_if_needed(self) -> None:
        """Sync the file if enough unsynced data has accumulated."""
        assert self._descriptor is not None
        if self._offset - self._synced >= _SYNC_BYTES:
            self._disk.sync(self._descriptor)
            self._synced = self._offset

    def sync(self) -> Path:
        """Sync the temporary file and return its path."""
        if not self._is_ended:
            raise RaftSnapshotDamaged("a snapshot is truncated")
        assert self._descriptor is not None
        self._write_buffer()
        self._disk.sync(self._descriptor)
        self._close()
        return self._temporary_path

    def verify(self, pause: Callable[[], None]) -> None:
        """Read back the synced file. Raises RaftSnapshotDamaged, in which case it must not be published."""
        with closing(SnapshotReader(self._temporary_path, self._sealer, self._disk)) as reader:
            decode_header(reader.next_frame() or b"")
            for _ in reader.chunks():
                pause()

    def publish(self) -> None:
        """Rename the synced file to its final name."""
        self._disk.rename(self._temporary_path, self._path)
        self._disk.sync_directory(self._path.parent)

    def abort(self) -> None:
        """Delete the temporary file. Any leftover is removed at the next start."""
        self._close()
        with suppress(FileNotFoundError):
            self._disk.unlink(self._temporary_path)

    def _write_buffer(self) -> None:
        assert self._descriptor is not None
        self._disk.write(self._descriptor, self._buffer, self._offset)
        self._offset += len(self._buffer)
        self._buffer = bytearray()

    def _close(self) -> None:
        if self._descriptor is not None:
            self._disk.close(self._descriptor)
            self._descriptor = None


class SnapshotReader:
    """Reads and authenticates a snapshot's frames in order. The file stays open even if a newer one replaces it."""

    def __init__(self, path: Path, sealer: Sealer, disk: Disk) -> None:
        self._path = path
        self._disk = disk
        self._descriptor: int | None = disk.open(path)
        self._offset = 0
        self._buffer = b""
        self._position = 0
        try:
            preamble = self._read(_PREAMBLE.size)
            if len(preamble) < _PREAMBLE.size or not preamble.startswith(_MAGIC):
                raise RaftSnapshotDamaged(f"{path} is not a snapshot")
            _, version, salt = _PREAMBLE.unpack(preamble)
            if version != _VERSION:
                raise RaftSnapshotDamaged(
                    f"{path} is of format {version}, this version reads {_VERSION}",
                    remedy="Run the version of pyswarm that wrote it.",
                )
            self._keys: FileSealer = sealer.for_file(_KIND, salt)
        except SealBroken as error:
            self.close()
            raise RaftSnapshotDamaged(f"{path} is {error.message}") from error
        except BaseException:
            self.close()
            raise
        self._preamble = preamble
        self._number = 0
        self._is_ended = False

    def next_frame(self) -> bytes | None:
        """Return the next frame, or None at the end. Raises RaftSnapshotDamaged."""
        if self._is_ended:
            return None
        start = self._offset - len(self._buffer) + self._position
        length = int.from_bytes(self._read(_LENGTH_BYTES), "big")
        if length > FRAME_BYTES_MAX * 5:
            raise RaftSnapshotDamaged(f"{self._path}, byte {start}: invalid frame length {length}")
        sealed = self._read(length)
        if not length or len(sealed) < length:
            raise RaftSnapshotDamaged(f"{self._path}, byte {start}: the file is truncated")
        try:
            frame = self._keys.open(self._number, sealed, self._preamble)
        except SealBroken as error:
            raise RaftSnapshotDamaged(f"{self._path}, byte {start}: failed to decrypt frame {self._number}") from error
        self._number += 1
        self._is_ended = frame.startswith(END)
        return frame

    def chunks(self) -> Iterator[bytes]:
        """Yield the state machine's chunks. Call it after reading the header."""
        while (frame := self.next_frame()) is not None:
            if frame.startswith(CHUNK):
                yield frame[1:]

    def close(self) -> None:
        if self._descriptor is not None:
            self._disk.close(self._descriptor)
            self._descriptor = None

    def _read(self, size: int) -> bytes:
        """Return the next `size` bytes, fewer at the end of the file."""
        if self._position + size > len(self._buffer):
            assert self._descriptor is not None
            rest = self._buffer[self._position :]
            more = self._disk.read(self._descriptor, max(_BUFFER_BYTES, size - len(rest)), self._offset)
            self._offset += len(more)
            self._buffer, self._position = rest + more, 0
        part = self._buffer[self._position : self._position + size]
        self._position += len(part)
        return part


class SnapshotStore:
    """The snapshots of one member: the newest, and writers of newer ones."""

    def __init__(
        self, directory: Path, sealer: Sealer, entropy: Entropy = SYSTEM_ENTROPY, *, disk: Disk = REAL_DISK
    ) -> None:
        self._directory = directory
        self._sealer = sealer
        self._entropy = entropy
        self._disk = disk
        self._temporary_count = 0

    def prepare(self) -> None:
        """Make the directory and remove what a crash left half written."""
        self._disk.make_directory(self._directory)
        for name in self._disk.names(self._directory):
            if name.endswith(_TEMPORARY_SUFFIX):
                self._disk.unlink(self._directory / name)
        # The newest file may have been renamed by a process that was killed before it synced the directory.
        self._disk.sync_directory(self._directory)

    def open_newest(self) -> tuple[SnapshotHeader, SnapshotReader] | None:
        """Return the newest snapshot's header and a reader positioned after it, or None if there is no snapshot.

        Raises:
            RaftSnapshotDamaged: it is corrupt. An older one cannot replace it, because the log has been compacted.
        """
        while indexes := self._indexes():
            # If the file has vanished, another thread has replaced it with a newer one.
            with suppress(FileNotFoundError):
                return self._open(self._path(indexes[-1]))
        return None

    def open_temporary(self, path: Path) -> tuple[SnapshotHeader, SnapshotReader]:
        """Open a received snapshot that is still in its temporary file."""
        return self._open(path)

    def new_writer(self, header: SnapshotHeader) -> SnapshotWriter:
        self._temporary_count += 1
        path = self._path(header.index)
        # Each writer needs a unique file: a received snapshot may have the same index as one being written.
        temporary_path = path.with_name(f"{path.name}.{self._temporary_count}{_TEMPORARY_SUFFIX}")
        writer = SnapshotWriter(path, temporary_path, self._sealer, self._entropy, self._disk)
        writer.add(encode_header(header))
        return writer

    def write(self, header: SnapshotHeader, chunks: Iterable[bytes], pause: Callable[[], None] = lambda: None) -> None:
        """Write a whole snapshot and delete older ones. `pause` is called after each small unit of work (throttle.py).

        Raises:
            OSError, RaftSnapshotDamaged: it could not be written or verified; existing snapshots are unchanged.
        """
        writer = self.new_writer(header)
        try:
            for chunk in chunks:
                writer.add(CHUNK + chunk)
                writer.sync_if_needed()
                pause()
            writer.add_end()
            writer.sync()
            writer.verify(pause)
        except BaseException:
            writer.abort()
            raise
        writer.publish()
        self.delete_before(header.index)

    def salts(self) -> list[bytes]:
        """Return the salts of all snapshots, which identify the data keys needed to read them. Blocking."""
        while True:
            # Start over if a file has vanished: its replacement may not be in the list.
            with suppress(FileNotFoundError):
                preambles = [self._preamble(index) for index in self._indexes()]
                return [_PREAMBLE.unpack(preamble)[2] for preamble in preambles if len(preamble) == _PREAMBLE.size]

    def _preamble(self, index: int) -> bytes:
        descriptor = self._disk.open(self._path(index))
        try:
            return self._disk.read(descriptor, _PREAMBLE.size, 0)
        finally:
            self._disk.close(descriptor)

    def delete_before(self, index: int) -> None:
        for stored_index in self._indexes():
            if stored_index < index:
                self._disk.unlink(self._path(stored_index))

    def _indexes(self) -> list[int]:
        names = self._disk.names(self._directory)
        suffixes = (name.removeprefix(_PREFIX) for name in names if name.startswith(_PREFIX))
        return sorted(int(suffix) for suffix in suffixes if suffix.isdecimal())

    def _path(self, index: int) -> Path:
        return self._directory / f"{_PREFIX}{index:020d}"

    def _open(self, path: Path) -> tuple[SnapshotHeader, SnapshotReader]:
        reader = SnapshotReader(path, self._sealer, self._disk)
        try:
            return decode_header(reader.next_frame() or b""), reader
        except RaftSnapshotDamaged:
            reader.close()
            raise
