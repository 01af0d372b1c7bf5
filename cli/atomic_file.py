"""Write a file that the user named, such as `--output FILE`, atomically."""

import os
import sys
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import BinaryIO

from pyswarm.common import atomic_file
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument


def write_private_files(directory: Path, files: Mapping[str, str]) -> None:
    """Write texts, keyed by file name, into a directory that is created with mode 0700. Raises FailedPrecondition."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name, text in files.items():
            with open_atomic(directory / name) as file:
                file.write(text.encode())
    except OSError as error:
        raise FailedPrecondition(f"failed to write to {directory}: {error.strerror}") from error


def open_atomic(path: Path) -> AbstractContextManager[BinaryIO]:
    """Open a temporary file that replaces `path` at the end of the block, or is deleted if the block fails.

    As in Docker, only its owner can read it. Anything but a regular file, such as /dev/null or a pipe, is written
    directly.
    """
    if path.exists() and not path.is_file():
        return path.open("wb")
    # The directory may be shared with other users and commands, so the name must be unpredictable.
    temporary = path.with_name(f".{path.name}-{os.urandom(6).hex()}")
    return atomic_file.open_atomic(path, sync=atomic_file.Sync.NONE, mode=0o600, temporary=temporary)


def open_archive_output(file: str | None) -> AbstractContextManager[BinaryIO]:
    """Open the file of `--output`, or else standard output. Raises InvalidArgument if that is a terminal."""
    if file is None and sys.stdout.isatty():
        raise InvalidArgument(
            "refusing to write an archive to a terminal", remedy="Use -o FILE, or redirect the output."
        )
    return nullcontext(sys.stdout.buffer) if file is None else open_atomic(Path(file))
