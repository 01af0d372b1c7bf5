"""Compress full log files: `000001.stdout` becomes `000001.stdout.gz`.

The result is a standard gzip file (`zcat` reads it), made of members of `BLOCK_BYTES` each. Their headers hold their
lengths, so a reader can seek to a line near the end without decompressing everything before it.
"""

import asyncio
import errno
import os
import struct
import zlib
from collections.abc import Callable, Generator
from functools import partial
from pathlib import Path

from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.log import get_logger

log = get_logger(__name__)

BLOCK_BYTES = 256 * 1024
SUFFIX = ".gz"
UNFINISHED = ".gz.new"

_LEVEL = 1
"""Three times as fast as zlib's default, for 25% more bytes. Compression competes with the running container."""
_HEADER = struct.Struct("<4B I 2B H 2s H I")
"""RFC 1952: magic, method, flags; time; level, system; then an extra field with the length of the whole member."""
_FIELD = b"pS"
_TRAILER = struct.Struct("<2I")


def pack_block(data: bytes) -> bytes:
    """Return a member of a gzip file."""
    deflate = zlib.compressobj(_LEVEL, wbits=-zlib.MAX_WBITS)
    body = deflate.compress(data) + deflate.flush()
    length = _HEADER.size + len(body) + _TRAILER.size
    header = _HEADER.pack(0x1F, 0x8B, 8, 4, 0, 0, 255, 8, _FIELD, 4, length)
    return header + body + _TRAILER.pack(zlib.crc32(data), len(data))


class PlainFile:
    """Random access to an uncompressed stream file. Owns `descriptor`."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def read(self, length: int, offset: int) -> bytes:
        return os.pread(self._descriptor, length, offset)

    def duplicate(self) -> "PlainFile":
        """Return another reader of the same file; the caller closes it."""
        return type(self)(os.dup(self._descriptor))

    def close(self) -> None:
        os.close(self._descriptor)


class CompressedFile(PlainFile):
    """Random access to a compressed stream file."""

    def __init__(self, descriptor: int) -> None:
        super().__init__(descriptor)
        self._member_offsets = [0]
        """Offsets of the members found so far."""
        self._cached_block = -1, b""
        """The last block read, cached for sequential reads."""

    def read(self, length: int, offset: int) -> bytes:
        """Raises OSError if the file is corrupt."""
        result = b""
        while length > len(result):
            block, start = divmod(offset + len(result), BLOCK_BYTES)
            data = self._block(block)[start : start + length - len(result)]
            if not data:
                break
            result += data
        return result

    def _block(self, number: int) -> bytes:
        if self._cached_block[0] != number:
            offsets = self._member_offsets
            while len(offsets) <= number + 1:
                header = os.pread(self._descriptor, _HEADER.size, offsets[-1])
                if not header:
                    return b""
                if len(header) < _HEADER.size or _HEADER.unpack(header)[-3] != _FIELD:
                    raise _corrupt_file_error()
                offsets.append(offsets[-1] + _HEADER.unpack(header)[-1])
            member = os.pread(self._descriptor, offsets[number + 1] - offsets[number], offsets[number])
            try:
                self._cached_block = number, zlib.decompress(member, wbits=16 + zlib.MAX_WBITS)
            except zlib.error as error:
                raise _corrupt_file_error() from error
        return self._cached_block[1]


def _corrupt_file_error() -> OSError:
    return OSError(errno.EIO, "a compressed file of the log is damaged")


def open_stream_file(path: Path) -> PlainFile:
    """Open a stream's log file, compressed or not. Raises FileNotFoundError."""
    flags = os.O_RDONLY | os.O_CLOEXEC
    try:
        return PlainFile(os.open(path, flags))
    except FileNotFoundError:
        # The compressed file is in place before the plain one is deleted.
        return CompressedFile(os.open(f"{path}{SUFFIX}", flags))


class LogCompressor:
    """Compresses the full files of one log, one at a time, in a task of the group `tasks`.

    `list_full_files` returns the files that are no longer being written. Files left by a killed daemon are compressed
    after the next rotation.
    """

    def __init__(self, list_full_files: Callable[[], list[Path]], tasks: asyncio.TaskGroup) -> None:
        self._list_full_files = list_full_files
        self._tasks = tasks
        self._task: asyncio.Task[None] | None = None

    def wake(self) -> None:
        """Signal that a file is full."""
        if self._task is None or self._task.done():
            self._task = self._tasks.create_task(self._compress_all())

    def stop(self) -> None:
        """Stop compressing. Uncompressed files remain readable."""
        if self._task is not None:
            self._task.cancel()

    async def _compress_all(self) -> None:
        try:
            while full_files := self._list_full_files():
                await self._compress(full_files[0])
        except FileNotFoundError:
            return  # the container was removed
        except OSError as error:
            log.warning("failed to compress a container's log file", reason=str(error))

    async def _compress(self, path: Path) -> None:
        temporary = Path(f"{path}{UNFINISHED}")
        blocks = _compress_blocks(path, temporary)
        try:
            # One block at a time, because the thread pool is shared.
            while await run_to_completion(partial(next, blocks, None), takes_long=True):
                pass
            if path in self._list_full_files():  # else it was rotated away meanwhile
                temporary.rename(f"{path}{SUFFIX}")
                path.unlink()
        finally:
            blocks.close()
            temporary.unlink(missing_ok=True)


def _compress_blocks(path: Path, temporary: Path) -> Generator[int]:
    """Compress a file into `temporary` and fsync it, yielding after each block."""
    with path.open("rb") as source, temporary.open("wb") as target:
        while data := source.read(BLOCK_BYTES):
            yield target.write(pack_block(data))
        target.flush()
        os.fsync(target.fileno())
