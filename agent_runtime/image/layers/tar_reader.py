"""Streaming reader of a layer's tar archive, with size limits because the archive may be malicious.

`common/tar_stream.py` parses the headers; `extract.py` decides what an entry becomes on disk.
"""

import io
import tarfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO

from pyswarm.agent_runtime.image.layers.safe_paths import BadLayer
from pyswarm.common.tar_stream import TarReader

ENTRIES_MAX = 2_000_000
BYTES_MAX = 100 * 1024**3
STREAM_BYTES_MAX = BYTES_MAX + (1 << 30)
"""Limit for a decompressed archive: its files plus their headers."""

_READ_BYTES = 1 << 18


class TeeReader(io.RawIOBase):
    """A stream that passes everything read from it to a callback."""

    def __init__(self, source: IO[bytes], on_data: Callable[[bytes], None]) -> None:
        self._source = source
        self._on_data = on_data
        self._count = 0

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        data = self._source.read(size)
        self._on_data(data)
        self._count += len(data)
        if self._count > STREAM_BYTES_MAX:
            raise BadLayer(f"the layer unpacks to more than {STREAM_BYTES_MAX >> 30} GiB")
        return data

    def drain(self) -> None:
        """Read to the end: an archive may end before its stream does."""
        while self.read(_READ_BYTES):
            pass


@contextmanager
def opened_tar(
    stream: IO[bytes] | TeeReader, on_consumed: Callable[[memoryview], None] | None = None
) -> Iterator[TarReader]:
    """Yield the archive for `entries`, which reads it once and from its beginning. Raises BadLayer.

    `on_consumed` gets each header and content as it is used, and on exit whatever follows in the stream.
    """
    tar = TarReader(stream, requires_end_marker=False, on_consumed=on_consumed or (lambda _: None))
    try:
        yield tar
        if on_consumed is not None:
            tar.drain()
    except (tarfile.TarError, EOFError, ValueError, OverflowError) as error:
        raise BadLayer(f"the archive is broken: {error}") from error


def entries(tar: TarReader) -> Iterator[tarfile.TarInfo]:
    """Yield the entries of an archive. Raises BadLayer if it exceeds the limits."""
    total = 0
    for count, entry in enumerate(tar, 1):
        total += entry.size
        if count > ENTRIES_MAX or total > BYTES_MAX:
            raise BadLayer(f"the layer has more than {ENTRIES_MAX} entries or {BYTES_MAX >> 30} GiB")
        yield entry
