"""Write a layer's recipe (tar-split metadata) along with its files or archive. `tar_split.py` describes the format."""

import os
from typing import IO

import zstandard

from pyswarm.agent_runtime.image.layers.replaced_files import ReplacedFiles
from pyswarm.agent_runtime.image.layers.tar_split import RECORD, SIZES, SKIPPABLE_MAGIC
from pyswarm.agent_runtime.image.layers.tar_split_reader import read_extent, records

_LEVEL = 3
_BUFFER_BYTES = 1 << 18


class RecipeWriter:
    """Writes a recipe while the archive is read or written. `feed` receives all its bytes in order. They are stored in
    the recipe, except those that were announced by `skip`, which the caller describes with `extent`.
    """

    def __init__(self, out: IO[bytes]) -> None:
        self.position = 0
        self._file = out
        self._compressor: zstandard.ZstdCompressionObj | None = None
        self._records = bytearray()
        self._literal = bytearray()
        self._to_skip = 0
        self._content_bytes = 0

    def feed(self, data: bytes | memoryview) -> None:
        self.position += len(data)
        if len(data) <= self._to_skip:
            self._to_skip -= len(data)
            return
        self._literal += data[self._to_skip :]
        self._to_skip = 0
        if len(self._literal) > _BUFFER_BYTES:
            self._add_record(b"", 0, 0)

    def skip(self, size: int) -> None:
        """Leave the next `size` bytes out of the recipe."""
        self._to_skip += size

    def extent(self, path: str, size: int, offset: int = 0) -> None:
        """Record that skipped bytes are in a file of the layer. Call it before any later bytes are fed."""
        if size:
            self._content_bytes += size
            self._add_record(os.fsencode(path), offset, size)

    def finish(self) -> None:
        self._add_record(b"", 0, 0)
        # Given the size of a small recipe, zstd allocates small tables instead of a megabyte.
        compressor = self._compressor or zstandard.ZstdCompressor(level=_LEVEL).compressobj(len(self._records))
        self._file.write(compressor.compress(self._records) + compressor.flush())
        self._file.write(SIZES.pack(SKIPPABLE_MAGIC, 16, self.position, self._content_bytes))

    def _add_record(self, name: bytes, offset: int, size: int) -> None:
        self._records += RECORD.pack(len(self._literal), len(name), offset, size) + self._literal + name
        self._literal.clear()
        if len(self._records) > _BUFFER_BYTES:
            self._compressor = self._compressor or zstandard.ZstdCompressor(level=_LEVEL).compressobj()
            self._file.write(self._compressor.compress(self._records))
            self._records.clear()


def rebuild_recipe(stale: IO[bytes], layer: int, replaced: ReplacedFiles, out: IO[bytes]) -> None:
    """Rewrite the recipe of an archive in which later entries replaced earlier ones. Content that the layer does not
    have under the entry's name is stored in the recipe itself.
    """
    recorder = RecipeWriter(out)
    for literal, name, offset, size in records(stale):
        recorder.feed(literal)
        if not name:
            continue
        moved, start = replaced.find(name, recorder.position), recorder.position
        for data in read_extent(*(moved or (layer, name)), offset, size):
            at = offset + recorder.position - start
            if moved is None or _has_content(layer, name, at, data):
                recorder.skip(len(data))
                recorder.extent(name, len(data), at)
            recorder.feed(data)
    recorder.finish()


def _has_content(layer: int, name: str, offset: int, data: bytes) -> bool:
    try:
        return b"".join(read_extent(layer, name, offset, len(data))) == data
    except (OSError, EOFError):
        return False  # the file is gone, shorter, or behind a link
