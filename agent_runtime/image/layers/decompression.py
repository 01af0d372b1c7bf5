"""Decompress archives as streams: gzip, zstd, bzip2 and xz, recognized by their first bytes."""

import bz2
import io
import lzma
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, cast

import zstandard
from isal import igzip_lib

from pyswarm.agent_runtime.image.layers.safe_paths import BadLayer

_GZIP, _ZSTD, _BZIP2, _XZ = b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"BZh", b"\xfd7zXZ\x00"
_ZSTD_SKIPPABLE = tuple((0x184D2A50 + kind).to_bytes(4, "little") for kind in range(16))
"""A zstd stream may begin with a frame of metadata instead of data (RFC 8878, 3.1.2)."""
_COMPRESSED_CHUNK = 1 << 18


@contextmanager
def decompressed(file: IO[bytes]) -> Iterator[IO[bytes]]:
    """Yield a file's decompressed content, or the file itself if it is not compressed.

    Registries use gzip and zstd; users also compress saved images with bzip2 and xz. Raises BadLayer.
    """
    head = file.read(max(map(len, (_GZIP, _ZSTD, _BZIP2, _XZ))))
    file.seek(0)
    try:
        if head.startswith(_GZIP):
            yield cast("IO[bytes]", _GzipReader(file))
        elif head.startswith((_ZSTD, *_ZSTD_SKIPPABLE)):
            frames = cast("IO[bytes]", _ZstdFrames(file))
            yield zstandard.ZstdDecompressor().stream_reader(frames, read_across_frames=True)
        elif head.startswith(_BZIP2):
            with bz2.BZ2File(file) as source:
                yield source
        elif head.startswith(_XZ):
            with lzma.LZMAFile(file) as source:
                yield source
        else:
            yield file
    except (zstandard.ZstdError, lzma.LZMAError, EOFError) as error:
        raise BadLayer(f"failed to decompress the archive: {error}") from error
    except OSError as error:
        if error.errno is not None:
            raise
        # bzip2 reports invalid data as an OSError without an errno.
        raise BadLayer(f"failed to decompress the archive: {error}") from error


class _ZstdFrames:
    """Streams a zstd file block by block (RFC 8878, 3.1), and raises BadLayer if it ends within a frame.

    zstandard's reader treats that as a normal EOF, and its other interfaces do not limit their output.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._chunks = filter(None, self._frames())

    def read(self, _size: int) -> bytes:
        return next(self._chunks, b"")

    def _frames(self) -> Iterator[bytes]:
        while first_byte := self._file.read(1):
            magic = first_byte + self._read_exactly(3)
            if magic in _ZSTD_SKIPPABLE:
                size = int.from_bytes(self._read_exactly(4), "little")
                for start in range(0, size, _COMPRESSED_CHUNK):
                    self._read_exactly(min(_COMPRESSED_CHUNK, size - start))
                continue
            header = magic + self._read_exactly(1)
            yield header + self._read_exactly(zstandard.frame_header_size(header) - len(header))
            is_last = False
            while not is_last:
                fields = int.from_bytes(block_header := self._read_exactly(3), "little")
                is_last, is_repeated_byte = bool(fields & 1), fields >> 1 & 3 == 1
                yield block_header + self._read_exactly(1 if is_repeated_byte else fields >> 3)
            has_checksum = header[-1] & 4
            yield self._read_exactly(4 if has_checksum else 0)

    def _read_exactly(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            if not (chunk := self._file.read(size - len(data))):
                raise BadLayer("the layer's archive is truncated")
            data += chunk
        return data


class _GzipReader(io.RawIOBase):
    """Decompresses a gzip file with any number of members, using ISA-L, which is twice as fast as zlib."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._inflater = igzip_lib.IgzipDecompressor(flag=igzip_lib.DECOMP_GZIP)

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        """Return `size` bytes, fewer only at the end. Unlike a BufferedReader, this rarely copies them."""
        assert size >= 0, "an archive is never read into memory as a whole"
        chunks = []
        while size and (chunk := self._inflate(size)):
            chunks.append(chunk)
            size -= len(chunk)
        return b"".join(chunks)

    def _inflate(self, max_bytes: int) -> bytes:
        while True:
            data = b""
            if self._inflater.eof:
                data = self._inflater.unused_data or self._file.read(_COMPRESSED_CHUNK)
                if not data:
                    return b""
                self._inflater = igzip_lib.IgzipDecompressor(flag=igzip_lib.DECOMP_GZIP)
            elif self._inflater.needs_input and not (data := self._file.read(_COMPRESSED_CHUNK)):
                raise BadLayer("the layer's archive is truncated")
            try:
                out = self._inflater.decompress(data, max_bytes)
            except igzip_lib.IsalError as error:  # type: ignore[misc]  # its stub declares an instance
                raise BadLayer(f"failed to decompress the archive: {error}") from error
            if out:
                return out
