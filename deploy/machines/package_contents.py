"""List the files in a local .deb or tarball."""

import bz2
import gzip
import io
import lzma
import os
import tarfile
import zlib
from collections.abc import Callable
from typing import BinaryIO

import zstandard

from pyswarm.common.tar_stream import Readable, TarReader
from pyswarm.deploy.machines.interface import Artefact, DeployError

_AR_MAGIC, _AR_HEADER_BYTES = b"!<arch>\n", 60
_DECOMPRESSORS: dict[bytes, Callable[[BinaryIO], Readable]] = {
    b"\x1f\x8b": lambda file: gzip.GzipFile(fileobj=file),
    b"\xfd7zXZ\x00": lzma.LZMAFile,
    b"BZh": bz2.BZ2File,
    b"\x28\xb5\x2f\xfd": lambda file: zstandard.ZstdDecompressor().stream_reader(file),
}


def file_names(artefact: Artefact) -> list[str]:
    """Return the paths in a local package, and none for a URL. Raises DeployError if the archive is damaged."""
    if artefact.file is None or not artefact.file.is_file():
        return []
    try:
        with artefact.file.open("rb") as content:
            archive = _deb_member(content, "data.tar") if artefact.is_deb else _open_tar(content)
            return [member.name for member in archive or ()]
    except (OSError, EOFError, ValueError, tarfile.TarError, zlib.error, lzma.LZMAError, zstandard.ZstdError) as error:
        raise DeployError(
            f"cannot read the package {artefact.name}: {error}", remedy="Build or download it again."
        ) from error


def _deb_member(deb: BinaryIO, prefix: str) -> TarReader | None:
    """Return the archive in the member whose name has this prefix, or None if there is none."""
    if deb.read(len(_AR_MAGIC)) != _AR_MAGIC:
        return None
    while len(header := deb.read(_AR_HEADER_BYTES)) == _AR_HEADER_BYTES:
        name, size = header[:16].rstrip(b" /"), int(header[48:58])
        if not 0 <= size <= os.fstat(deb.fileno()).st_size - deb.tell():
            raise ValueError("the archive is truncated")
        if name.startswith(prefix.encode()):
            return _open_tar(io.BytesIO(deb.read(size)))
        deb.seek(size + size % 2, io.SEEK_CUR)
    return None


def _open_tar(file: BinaryIO) -> TarReader:
    head = file.read(8)
    file.seek(0)
    source = next((decompress(file) for magic, decompress in _DECOMPRESSORS.items() if head.startswith(magic)), file)
    return TarReader(source, requires_end_marker=True)
