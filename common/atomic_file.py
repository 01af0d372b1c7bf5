"""Replace a file atomically: write a temporary file beside it, then rename."""

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from pathlib import Path
from typing import BinaryIO

if sys.platform == "win32":
    _NO_FOLLOW = 0
else:
    _NO_FOLLOW = os.O_NOFOLLOW

_O_OBTAIN_DIR = 0x2000
"""Lets Windows' C runtime open a directory (fcntl.h). Python has no name for it."""

_RETRY_PAUSES_SECONDS = (0.001, 0.004, 0.015, 0.06, 0.2, 0.7)


class Sync(Enum):
    """The durability of a write. At every level, readers never see a partial file while the machine keeps running."""

    NONE = auto()
    """Survives a crash of the process. After a power failure the file may be empty."""
    CONTENT = auto()
    """A power failure leaves the old or the new content (one fsync)."""
    FULL = auto()
    """A power failure leaves the new content (two fsyncs: the file and its directory)."""


def atomic_write(path: Path, data: bytes | str, *, sync: Sync, mode: int = 0o666) -> None:
    """Replace `path` with `data`; text is encoded as UTF-8. See `open_atomic`."""
    with open_atomic(path, sync=sync, mode=mode) as file:
        file.write(data.encode() if isinstance(data, str) else data)


@contextmanager
def open_atomic(path: Path, *, sync: Sync, mode: int = 0o666, temporary: Path | None = None) -> Iterator[BinaryIO]:
    """Yield a file that replaces `path` at the end of the block, or is deleted if the block fails.

    It is created with `mode` less the umask. Its default name is `path` plus ".new", so the next write replaces what a
    crash left behind; concurrent writers of one path must each pass their own `temporary`.
    """
    temporary = temporary or path.with_name(f"{path.name}.new")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | _NO_FOLLOW, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            if sync is not Sync.NONE:
                file.flush()
                os.fsync(descriptor)
        rename(temporary, path)
    except BaseException:
        with suppress(OSError):  # the error being raised is the one that matters
            temporary.unlink()
        raise
    if sync is Sync.FULL:
        sync_directory(path.parent)


def rename(source: Path, target: Path) -> None:
    """Rename a file over another, or a directory to an unused name. See `retry_while_in_use`."""
    retry_while_in_use(lambda: source.replace(target))


def retry_while_in_use(operation: Callable[[], object]) -> None:
    """Call an operation that renames or deletes files.

    Windows refuses that while any process, such as a reader or a virus scanner, has one of the files open. There this
    blocks for up to a second before it raises PermissionError.
    """
    for seconds in _RETRY_PAUSES_SECONDS if sys.platform == "win32" else ():
        try:
            operation()
            return
        except PermissionError:
            time.sleep(seconds)
    operation()


def sync_directory(path: Path) -> None:
    """Make the creations, renames and deletions in a directory durable."""
    if sys.platform == "win32":
        # Best effort: it needs write access, and a file system that supports it, as NTFS does.
        with suppress(OSError):
            _sync(path, os.O_RDWR | _O_OBTAIN_DIR)
    else:
        _sync(path, os.O_RDONLY | os.O_DIRECTORY)


def _sync(path: Path, flags: int) -> None:
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
