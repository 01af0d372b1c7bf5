"""Read a tar archive in one pass, and refuse one that is damaged or truncated.

`tarfile.TarFile` takes an invalid header for the end of the archive, reads extended headers of any size into memory,
and has no public hook to change either. So this module walks the headers itself. `tarfile` only decodes them, one entry
at a time. The caller decompresses the archive and extracts the entries.
"""

import io
import struct
import tarfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from typing import IO, Final, Protocol, cast

HEADER_BYTES_MAX: Final = 1024**2
"""Limit for what is read into memory: a long name, a block of attributes, a sparse map, or all global attributes."""

_EXTENDED_HEADERS_MAX: Final = 16
"""The limit for each entry, because `tarfile` decodes extended headers recursively."""
_EXTENDED_TYPES: Final = (
    tarfile.XHDTYPE,
    tarfile.XGLTYPE,
    tarfile.SOLARIS_XHDTYPE,
    tarfile.GNUTYPE_LONGNAME,
    tarfile.GNUTYPE_LONGLINK,
)
_TYPES_WITHOUT_DATA: Final = (
    tarfile.LNKTYPE,
    tarfile.SYMTYPE,
    tarfile.DIRTYPE,
    tarfile.FIFOTYPE,
    tarfile.CHRTYPE,
    tarfile.BLKTYPE,
)
_BLOCK_BYTES: Final = 512
_ZERO_BLOCK: Final = bytes(_BLOCK_BYTES)
_READ_BYTES: Final = 1 << 18
_FILE_HEADER: Final = struct.Struct("100s8s8s8s12s12s8sc188x155s12x")
"""Name, mode, uid, gid, size, mtime, checksum, type flag and name prefix (POSIX ustar)."""
_SIZE_FIELD: Final = slice(124, 136)
_TYPE_FIELD: Final = slice(156, 157)


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


class TarReader:
    """Iterates once over the entries of an uncompressed archive. Raises `tarfile.ReadError`.

    Some writers, such as `docker build -f -`, end an archive with the last byte of a file, and Go's reader accepts
    that. Pass `requires_end_marker` where the writer is known, to also detect truncation between two entries.
    `on_consumed` gets every byte as it is read or skipped.
    """

    def __init__(
        self,
        source: Readable,
        *,
        requires_end_marker: bool,
        on_consumed: Callable[[memoryview], None] = lambda _: None,
    ) -> None:
        self._stream = _BufferedStream(source, on_consumed)
        self._requires_end_marker = requires_end_marker
        self._global_attributes: dict[str, str] = {}
        self._global_bytes = 0
        self.next_header_offset = 0
        """The offset at which the last yielded entry ends, including its padding."""

    def __iter__(self) -> Iterator[tarfile.TarInfo]:
        stream = self._stream
        while not self._is_end(block := stream.read(_BLOCK_BYTES)):
            offset = stream.position - len(block)
            try:
                entry, data_end = self._read_entry(block)
            except (tarfile.TarError, ValueError, IndexError) as error:
                raise tarfile.ReadError(f"the header at byte {offset} is invalid: {error}") from error
            entry.offset, entry.offset_data = offset, stream.position
            self.next_header_offset = _padded(data_end)
            yield entry
            stream.skip_to(self.next_header_offset)
            if stream.position not in (data_end, self.next_header_offset):
                raise tarfile.ReadError("unexpected end of data")

    def content(self, entry: tarfile.TarInfo) -> Iterator[bytes | memoryview]:
        """Yield the content of the regular file that was yielded last. The holes of a sparse file become zeros."""
        assert self._stream.position == entry.offset_data, "content is read once, before the next entry"
        if entry.sparse is None:
            return self._stream.exactly(entry.size)
        return self._sparse_content(entry)

    def drain(self) -> None:
        """Consume whatever follows the archive in the stream."""
        while self._stream.next_chunk(_READ_BYTES):
            pass

    def _is_end(self, block: bytes) -> bool:
        if block == _ZERO_BLOCK:
            offset = self._stream.position - _BLOCK_BYTES
            # The end marker is two zero blocks. A single one with data after it is a header that was wiped.
            if any(self._stream.read(_BLOCK_BYTES)):
                raise tarfile.ReadError(f"the header at byte {offset} is invalid: it contains only zeros")
            return True
        if not block and (self._requires_end_marker or self._stream.position == 0):
            raise tarfile.ReadError("unexpected end of data" if self._stream.position else "empty file")
        return not block

    def _read_entry(self, block: bytes) -> tuple[tarfile.TarInfo, int]:
        """Read up to the content of the entry whose first header is `block`. Return it and where its content ends."""
        kind = block[_TYPE_FIELD]
        if kind in _EXTENDED_TYPES or kind == tarfile.GNUTYPE_SPARSE or self._global_attributes:
            return self._read_extended_entry(block)
        entry = _parse_regular_file(block) or tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
        if entry.isdir():
            entry.name = entry.name.rstrip("/")
        return entry, self._stream.position + _data_bytes(entry, entry.size)

    def _read_extended_entry(self, block: bytes) -> tuple[tarfile.TarInfo, int]:
        headers = self._read_extended_headers(block)
        headers_end = self._stream.position
        # TarFile decodes its first entry when it is opened, and reports errors in that one.
        file = cast("IO[bytes]", _HeaderFile(b"".join(headers), self._stream))
        with tarfile.TarFile(fileobj=file, encoding="utf-8", pax_headers=self._global_attributes) as archive:
            entry = archive.next()
            self._global_attributes = dict(archive.pax_headers)
        if entry is None:
            raise tarfile.ReadError("no entry follows it")
        # `entry.size` of a sparse file includes its holes. Its map counts as data, except in the old GNU format.
        stored_bytes = _data_bytes(entry, int(entry.pax_headers.get("size", _size_field(headers[-1]))))
        data_end = (self._stream.position if entry.type == tarfile.GNUTYPE_SPARSE else headers_end) + stored_bytes
        if entry.isreg():
            _check_extents(entry, available_bytes=data_end - self._stream.position)
        return entry, data_end

    def _read_extended_headers(self, block: bytes) -> list[bytes]:
        """Return each extended header with its data, followed by the entry's own header."""
        headers: list[bytes] = []
        while block[_TYPE_FIELD] in _EXTENDED_TYPES:
            size = _size_field(block)
            if not 0 <= size <= HEADER_BYTES_MAX:
                raise tarfile.ReadError(f"it claims {size} bytes, and the limit is {HEADER_BYTES_MAX}")
            if block[_TYPE_FIELD] == tarfile.XGLTYPE:
                self._global_bytes += size
            if self._global_bytes > HEADER_BYTES_MAX:
                raise tarfile.ReadError(f"the global attributes exceed the limit of {HEADER_BYTES_MAX} bytes")
            if len(headers) == _EXTENDED_HEADERS_MAX:
                raise tarfile.ReadError(f"the entry has more than {_EXTENDED_HEADERS_MAX} extended headers")
            headers.append(block + self._stream.read(_padded(size)))
            block = self._stream.read(_BLOCK_BYTES)
        if len(block) < _BLOCK_BYTES:
            raise tarfile.ReadError("unexpected end of data")
        return [*headers, block]

    def _sparse_content(self, entry: tarfile.TarInfo) -> Iterator[bytes | memoryview]:
        position = 0
        for offset, size in (*data_extents(entry), (entry.size, 0)):
            for start in range(position, offset, _READ_BYTES):
                yield bytes(min(_READ_BYTES, offset - start))
            yield from self._stream.exactly(size)
            position = offset + size


def data_extents(entry: tarfile.TarInfo) -> list[tuple[int, int]]:
    """Return the offset and size of each part of a regular file that the archive stores."""
    sparse_map = cast("Sequence[tuple[int, int]] | None", entry.sparse)
    return [(offset, size) for offset, size in (((0, entry.size),) if sparse_map is None else sparse_map) if size]


class _BufferedStream:
    """Reads ahead, and returns views of its buffer rather than copies."""

    def __init__(self, source: Readable, on_consumed: Callable[[memoryview], None]) -> None:
        self._source = source
        self._on_consumed = on_consumed
        self._buffer = memoryview(b"")
        self.position = 0

    def next_chunk(self, size: int) -> memoryview:
        """Return at most `size` bytes. The result is empty only at the end of the stream."""
        buffer = self._buffer or memoryview(self._source.read(_READ_BYTES))
        chunk, self._buffer = buffer[:size], buffer[size:]
        self.position += len(chunk)
        self._on_consumed(chunk)
        return chunk

    def read(self, size: int) -> bytes:
        """Return `size` bytes, fewer only at the end of the stream."""
        if 0 < size <= len(self._buffer):
            return self.next_chunk(size).tobytes()
        chunks = []
        while size > 0 and (chunk := self.next_chunk(size)):
            size -= len(chunk)
            chunks.append(chunk)
        return b"".join(chunks)

    def exactly(self, size: int) -> Iterator[memoryview]:
        while size > 0:
            if not (chunk := self.next_chunk(size)):
                raise tarfile.ReadError("unexpected end of data")
            size -= len(chunk)
            yield chunk

    def skip_to(self, position: int) -> None:
        while position > self.position and self.next_chunk(position - self.position):
            pass


class _HeaderFile:
    """The file that `tarfile` reads for one entry: its headers, then as much of the stream as a sparse map needs."""

    def __init__(self, headers: bytes, stream: _BufferedStream) -> None:
        self._headers = io.BytesIO(headers)
        self._stream = stream
        self._map_bytes = 0

    def read(self, size: int) -> bytes:
        data = self._headers.read(size)
        if missing_bytes := size - len(data):
            self._map_bytes += missing_bytes
            if self._map_bytes > HEADER_BYTES_MAX:
                raise tarfile.ReadError(f"its sparse map exceeds the limit of {HEADER_BYTES_MAX} bytes")
            data += b"".join(self._stream.exactly(missing_bytes))
        return data

    def tell(self) -> int:
        return self._headers.tell() + self._map_bytes


def _parse_regular_file(header: bytes) -> tarfile.TarInfo | None:
    """Parse a regular file's header five times faster than tarfile does, skipping the user and group names."""
    try:
        name, *numbers, checksum_field, kind, prefix = _FILE_HEADER.unpack(header)
        mode, uid, gid, size, mtime, checksum = [int(text.rstrip(b" \0"), 8) for text in (*numbers, checksum_field)]
    except (struct.error, ValueError):
        return None
    # The checksum is computed with its own field filled with spaces.
    if kind != tarfile.REGTYPE or checksum != _byte_sum(header) - sum(checksum_field) + len(checksum_field) * ord(" "):
        return None
    name, prefix = name.partition(b"\0")[0], prefix.partition(b"\0")[0]
    entry = tarfile.TarInfo((prefix + b"/" + name if prefix else name).decode("utf-8", "surrogateescape"))
    entry.mode, entry.uid, entry.gid, entry.size, entry.mtime = mode, uid, gid, size, mtime
    return entry


def _byte_sum(header: bytes) -> int:
    """Sum the bytes faster than `sum` does.

    The low half of Adler-32 is one plus the sum of the bytes, modulo 65521, and 256 bytes cannot reach that modulus.
    """
    return (zlib.adler32(header[:256]) & 0xFFFF) + (zlib.adler32(header[256:]) & 0xFFFF) - 2


def _size_field(header: bytes) -> int:
    try:
        return int(header[_SIZE_FIELD].rstrip(b" \0"), 8)
    except ValueError:  # empty, in GNU's base 256, or damaged
        return tarfile.TarInfo.frombuf(header, "utf-8", "surrogateescape").size


def _data_bytes(entry: tarfile.TarInfo, size: int) -> int:
    """Return how many bytes follow an entry's header, which states `size`."""
    if min(size, entry.size) < 0:
        raise tarfile.ReadError(f"it claims {min(size, entry.size)} bytes")
    return 0 if entry.type in _TYPES_WITHOUT_DATA else size


def _check_extents(entry: tarfile.TarInfo, *, available_bytes: int) -> None:
    """The extents must be in order, within the file, and backed by data."""
    position = 0
    for offset, size in data_extents(entry):
        available_bytes -= size
        if offset < position or size < 0 or offset + size > entry.size:
            raise tarfile.ReadError(f"{entry.name} has an invalid sparse map")
        position = offset + size
    if available_bytes < 0:
        raise tarfile.ReadError(f"{entry.name} has an invalid size or sparse map")


def _padded(size: int) -> int:
    return size + -size % _BLOCK_BYTES
