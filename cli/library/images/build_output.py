"""Unpack the files that a build has exported into a local directory."""

import os
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from pyswarm.common.tar_stream import TarReader
from pyswarm.proto.errors import InvalidArgument


def unpack_output(archive: IO[bytes], directory: Path) -> None:
    """Extract the runtime's archive, in which every entry follows its parent directory. The caller owns the files."""

    def members(tar: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
        for entry in tar:
            path = directory / entry.name
            # Do not follow a link that an earlier export left here.
            if path.is_symlink() or (path.exists() and not path.is_dir()):
                path.unlink()
            entry.uid, entry.gid, entry.mode = os.getuid(), os.getgid(), entry.mode & 0o1777
            if not entry.isdev():
                yield entry

    archive.seek(0)
    try:
        # `extractall` would take a damaged or missing header for the end of the archive.
        for _ in TarReader(archive, requires_end_marker=True):
            pass
    except tarfile.ReadError as error:
        raise InvalidArgument(
            f"the build's output is damaged: {error}", remedy=f"Nothing was written to {directory}. Build again."
        ) from error
    archive.seek(0)
    directory.mkdir(parents=True, exist_ok=True)
    with tarfile.open(fileobj=archive, mode="r:") as tar:
        tar.extraction_filter = lambda entry, _: entry  # images contain links to absolute paths
        tar.extractall(directory, members(tar), numeric_owner=True)
