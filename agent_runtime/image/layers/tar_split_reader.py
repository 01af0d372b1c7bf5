"""Read the records of a recipe (`tar_split.py`), and rebuild a layer's archive from them."""

import errno
import io
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import zstandard

from pyswarm.agent_runtime.image.layers.tar_split import RECORD, damaged
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.syscalls import openat2

CHUNK_BYTES = 1 << 20


def rebuild_archive(recipe: IO[bytes], layer: Path, diff_id: str) -> Iterator[bytes]:
    """Yield the archive from which `layer` was unpacked. Blocks: call it in a thread.

    The caller must hash it, since files may be corrupt. Raises WrongDigest if data is missing.
    """
    directory = os.open(layer, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for literal, name, offset, size in records(recipe):
            if literal:
                yield literal
            if name:
                yield from read_extent(directory, name, offset, size)
    except (OSError, EOFError, zstandard.ZstdError) as error:
        raise damaged(diff_id, str(error)) from error
    finally:
        os.close(directory)


def records(recipe: IO[bytes]) -> Iterator[tuple[bytes, str, int, int]]:
    """Yield each record's literal bytes, and the file name, offset and size of its extent. Raises EOFError."""
    source = io.BufferedReader(zstandard.ZstdDecompressor().stream_reader(recipe), CHUNK_BYTES)
    while head := source.read(RECORD.size):
        literal_size, name_size, offset, size = RECORD.unpack(_check_length(head, RECORD.size))
        literal, name = (_check_length(source.read(count), count) for count in (literal_size, name_size))
        yield literal, os.fsdecode(name), offset, size


def read_extent(layer: int, name: str, offset: int, size: int) -> Iterator[bytes]:
    """Raises OSError, EOFError."""
    with closing_descriptor(open_file(layer, name)) as file:
        while size:
            data = os.pread(file, min(size, CHUNK_BYTES), offset)
            if not data:
                raise EOFError(f"{name} was truncated")
            yield data
            offset += len(data)
            size -= len(data)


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
