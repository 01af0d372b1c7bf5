"""Tar-split metadata ("recipes"): everything in a layer's archive except the file contents.

Together with the unpacked layer, a recipe reproduces the archive byte for byte, so images can be pushed and saved
although their archives are not stored.

A recipe is one zstd file per diff id. It is a sequence of records: literal bytes, then an extent of a file in the
layer. Its last frame, which decompressors skip, holds the sizes of the archive and of its files. `tar_split_writer.py`
writes it.
"""

import errno
import io
import os
import stat
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO

import zstandard

from pyswarm.agent_runtime.image.content import WrongDigest
from pyswarm.agent_runtime.image.manifest import check_digest
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.syscalls import openat2
from pyswarm.proto.errors import NotFound

RECORD = struct.Struct("<IIQQ")
"""Length of the literal bytes, length of the file name, file offset, and extent size. A record may have no file."""
SIZES = struct.Struct("<IIQQ")
"""A skippable zstd frame: its magic number, its length, the archive's size, and the total size of the files."""
SKIPPABLE_MAGIC = 0x184D2A50
CHUNK_BYTES = 1 << 20


def damaged(diff_id: str, cause: str) -> WrongDigest:
    return WrongDigest(
        f"layer {diff_id} is damaged on this node's disk: {cause}",
        remedy="Remove the image, and pull or load it again.",
    )


class RecipeStore:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        # Left by interrupted pulls.
        for path in directory.glob(".new-*"):
            path.unlink()

    def path(self, diff_id: str) -> Path:
        return self._directory / check_digest(diff_id).removeprefix("sha256:")

    def has(self, diff_id: str) -> bool:
        return self.path(diff_id).exists()

    def new(self) -> Path:
        """Return a temporary path for a recipe whose layer is not yet verified."""
        return self._directory / f".new-{os.urandom(8).hex()}"

    def remove(self, diff_id: str) -> None:
        with suppress(FileNotFoundError):
            self.path(diff_id).unlink()

    def diff_ids(self) -> set[str]:
        return {f"sha256:{path.name}" for path in self._directory.iterdir() if not path.name.startswith(".")}

    def sizes(self, diff_id: str) -> tuple[int, int]:
        """Return the size of a layer's archive and that of the files in it. Raises NotFound."""
        with self._open_recipe(diff_id) as file:
            file.seek(-SIZES.size, io.SEEK_END)
            _, _, archive, files = SIZES.unpack(file.read())
            return archive, files

    def _open_recipe(self, diff_id: str) -> IO[bytes]:
        try:
            return self.path(diff_id).open("rb")
        except FileNotFoundError as error:
            raise NotFound(
                "a layer of the image cannot be exported: an earlier version unpacked it without keeping the data "
                "that pyswarm needs to recreate the layer's original archive",
                remedy="Pull or load the image again: that adds the missing data.",
            ) from error

    def archive(self, diff_id: str, layer: Path) -> Iterator[bytes]:
        """Yield the archive from which `layer` was unpacked. Blocks: call it in a thread.

        The caller must hash it, since files may be corrupt. Raises NotFound without a recipe, and WrongDigest if data
        is missing.
        """
        with self._open_recipe(diff_id) as file:
            directory = os.open(layer, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                yield from _archive(file, directory)
            except (OSError, EOFError, zstandard.ZstdError) as error:
                raise damaged(diff_id, str(error)) from error
            finally:
                os.close(directory)


def _archive(file: IO[bytes], layer: int) -> Iterator[bytes]:
    for literal, name, offset, size in records(file):
        if literal:
            yield literal
        if name:
            yield from read_extent(layer, name, offset, size)


def records(recipe: IO[bytes]) -> Iterator[tuple[bytes, str, int, int]]:
    """Yield each record's literal bytes, and the file name, offset and size of its extent. Raises EOFError."""
    source = io.BufferedReader(zstandard.ZstdDecompressor().stream_reader(recipe), CHUNK_BYTES)
    while head := source.read(RECORD.size):
        literal_size, name_size, offset, size = RECORD.unpack(_check_length(head, RECORD.size))
        literal, name = (_check_length(source.read(count), count) for count in (literal_size, name_size))
        yield literal, os.fsdecode(name), offset, size


def read_extent(layer: int, name: str, offset: int, size: int) -> Iterator[bytes]:
    """Raises OSError, EOFError."""
    file = open_file(layer, name)
    try:
        while size:
            data = os.pread(file, min(size, CHUNK_BYTES), offset)
            if not data:
                raise EOFError(f"{name} was truncated")
            yield data
            offset += len(data)
            size -= len(data)
    finally:
        os.close(file)


def open_file(layer: int, name: str) -> int:
    """Open a regular file of an unpacked layer without following any symlink. Raises OSError."""
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    file = openat2(layer, name, flags, resolve=n.RESOLVE_BENEATH | n.RESOLVE_NO_SYMLINKS)
    if not stat.S_ISREG(os.fstat(file).st_mode):
        os.close(file)
        raise FileNotFoundError(errno.ENOENT, "not a regular file", name)
    return file


def _check_length(data: bytes, count: int) -> bytes:
    if len(data) != count:
        raise EOFError("its tar-split metadata is truncated")
    return data
