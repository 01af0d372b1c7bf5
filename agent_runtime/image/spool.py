"""Spool for a layer's archive between its download and its extraction.

The archive is written as numbered segment files, and a segment is deleted once every reader has passed it. The archive
therefore shrinks while the layer's files grow. Its readers are the extraction, in a thread, and other nodes, which
follow the download. Nothing is synced: the next daemon deletes what it finds.
"""

import asyncio
import io
import os
import threading
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from pathlib import Path
from typing import IO

from pyswarm.agent_runtime.image.content import disk_error
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.proto.errors import OutOfSequence

SEGMENT_BYTES = 2 << 20
"""Segments are separate files, because some file systems cannot punch holes and others flush the range first."""
CHUNK_BYTES = 1 << 20
KEEPALIVE_SECONDS = 1.0


class Spool:
    """A layer's archive on disk, in segment files named `prefix` plus a number. `on_size` is called as it grows.

    Readers may be used in threads; everything else belongs to the event loop.
    """

    def __init__(self, prefix: Path, on_size: Callable[[int], None]) -> None:
        self.size = 0
        self._prefix = prefix
        self._on_size = on_size
        self._is_complete = False
        self._is_closed = False
        self._changed = asyncio.Event()
        self._lock = threading.Lock()
        self._cursors: dict[SpoolReader, int] = {}
        """The segment that each open reader is in."""
        self._segments = range(0)
        self._own_reader = SpoolReader(self)
        self._cursors[self._own_reader] = 0

    def append(self, data: bytes) -> None:
        """Raises ResourceExhausted, Internal."""
        rest = memoryview(data)
        try:
            while rest:
                rest = rest[self._write(rest) :]
        except OSError as error:
            raise disk_error(error, "a layer", self._prefix.parent) from error
        self._changed.set()
        self._on_size(self.size)

    def _write(self, data: memoryview) -> int:
        number, offset = divmod(self.size, SEGMENT_BYTES)
        with self._lock:
            self._segments = range(self._segments.start, number + 1)
        file = os.open(self.segment_path(number), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        with closing_descriptor(file):
            written = os.pwrite(file, data[: SEGMENT_BYTES - offset], offset)
        self.size += written
        return written

    def finish(self) -> None:
        self._is_complete = True
        self._changed.set()

    def consume(self) -> IO[bytes]:
        """Return the complete archive for its last pass. Until this is read, the whole archive is kept."""
        assert self._is_complete, "only a complete archive is extracted"
        return io.BufferedReader(self._own_reader)

    def open(self) -> "SpoolReader | None":
        """Return another reader, which the caller must close, or None if the first segment is already deleted."""
        with self._lock:
            if self._segments.start:
                return None
            reader = SpoolReader(self)
            self._cursors[reader] = 0
            return reader

    def close(self) -> None:
        """Delete the archive, except what open readers have yet to read."""
        self._is_closed = True
        self._changed.set()
        self._own_reader.close()

    async def follow(self, reader: "SpoolReader") -> AsyncGenerator[tuple[bytes, bool]]:
        """Yield each chunk, and whether the reader has caught up. While waiting, yield an empty chunk every second.

        Raises OutOfSequence if the archive will never be completed.
        """
        while not (self._is_complete and reader.tell() == self.size):
            if self._is_closed and not self._is_complete:
                raise OutOfSequence("the source node's download of the layer was interrupted", remedy="Ask again.")
            if reader.tell() < self.size:
                data = reader.read(min(CHUNK_BYTES, self.size - reader.tell()))
                yield data, reader.tell() == self.size and not self._is_complete
                continue
            self._changed.clear()
            try:
                async with asyncio.timeout(KEEPALIVE_SECONDS):
                    await self._changed.wait()
            except TimeoutError:
                yield b"", True

    def segment_path(self, number: int) -> str:
        return f"{self._prefix}.{number}"

    def move_cursor(self, reader: "SpoolReader", segment: int | None) -> None:
        """Record a reader's current segment (None if it is closed), and delete the segments that no reader needs."""
        with self._lock:
            if segment is None:
                del self._cursors[reader]
            else:
                self._cursors[reader] = segment
            first_needed = min(self._cursors.values(), default=self._segments.stop)
            unneeded = range(self._segments.start, first_needed)
            self._segments = range(first_needed, self._segments.stop)
        for number in unneeded:
            with suppress(FileNotFoundError):  # the disk was too full to create it
                os.unlink(self.segment_path(number))


class SpoolReader(io.RawIOBase):
    """Reads a spool from its start. It can seek only within the segment that it has read last."""

    def __init__(self, spool: Spool) -> None:
        self._spool = spool
        self._position = 0
        self._segment = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        if (offset, whence) != (0, os.SEEK_CUR):
            assert (whence, offset // SEGMENT_BYTES) == (os.SEEK_SET, self._segment), "other segments may be deleted"
            self._position = offset
        return self._position

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        if self._position >= self._spool.size:
            return 0
        number, offset = divmod(self._position, SEGMENT_BYTES)
        if number != self._segment:
            self._segment = number
            self._spool.move_cursor(self, number)
        with closing_descriptor(os.open(self._spool.segment_path(number), os.O_RDONLY | os.O_CLOEXEC)) as file:
            count = os.preadv(file, [buffer], offset)
        self._position += count
        return count

    def close(self) -> None:
        if not self.closed:
            super().close()
            self._spool.move_cursor(self, None)
