"""The file system interface of the journal and snapshots. Everything that must survive a crash goes through it.

`RealDisk` implements it. The simulator's disk loses unsynced data, tears writes, flips bits, fills up and stalls.
Callers may assume only this: written bytes are durable after `sync` of their descriptor, and a file's existence or name
after `sync_directory` of its directory. The order of other operations guarantees nothing.

Every call blocks and may raise OSError; callers run them in a thread.
"""

import os
from pathlib import Path
from typing import Protocol

from pyswarm.common.atomic_file import sync_directory
from pyswarm.common.stored_paths import is_directory


class Disk(Protocol):
    """The assumed file system semantics. Descriptors are specific to the implementation; `close` releases them."""

    def make_directory(self, path: Path) -> None:
        """Make `path` and its parents, mode 0700, where they are missing."""

    def names(self, directory: Path) -> list[str]:
        """Return the sorted names in `directory`; none when it does not exist."""

    def create(self, path: Path, size: int) -> int:
        """Create `path`, which must not exist, with `size` bytes reserved (zeros), and return its descriptor."""

    def open(self, path: Path) -> int:
        """Open an existing file for reading and repair. Raises FileNotFoundError."""

    def size(self, descriptor: int) -> int: ...

    def read(self, descriptor: int, size: int, offset: int) -> bytes:
        """Return `size` bytes from `offset`; fewer only at the end of the file."""

    def write(self, descriptor: int, data: bytes | bytearray, offset: int) -> None:
        """Write all of `data`, or raise: then any part of it may have been written."""

    def truncate(self, descriptor: int, size: int) -> None: ...

    def sync(self, descriptor: int) -> None:
        """Return when all written data is on disk. After an error the file's state is unknown: never retry."""

    def close(self, descriptor: int) -> None: ...

    def rename(self, path: Path, target: Path) -> None:
        """Replace `target` by `path` atomically."""

    def unlink(self, path: Path) -> None: ...

    def sync_directory(self, path: Path) -> None: ...


class RealDisk:
    """Implements `Disk` with system calls."""

    def make_directory(self, path: Path) -> None:
        missing = []
        while not is_directory(path):
            missing.append(path)
            path = path.parent
        for directory in reversed(missing):
            directory.mkdir(mode=0o700, exist_ok=True)
            sync_directory(directory.parent)

    def names(self, directory: Path) -> list[str]:
        try:
            return sorted(os.listdir(directory))
        except FileNotFoundError:
            return []

    def create(self, path: Path, size: int) -> int:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            # Reserved space makes fdatasync cheaper, and a full disk an error here instead of in mid-write.
            if size:
                os.posix_fallocate(descriptor, 0, size)
        except OSError:
            os.close(descriptor)
            path.unlink()
            raise
        return descriptor

    def open(self, path: Path) -> int:
        return os.open(path, os.O_RDWR | os.O_CLOEXEC)

    def size(self, descriptor: int) -> int:
        return os.fstat(descriptor).st_size

    def read(self, descriptor: int, size: int, offset: int) -> bytes:
        parts = []
        while size > 0 and (part := os.pread(descriptor, size, offset)):
            parts.append(part)
            size, offset = size - len(part), offset + len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def write(self, descriptor: int, data: bytes | bytearray, offset: int) -> None:
        view = memoryview(data)
        while view:
            written = os.pwrite(descriptor, view, offset)
            view, offset = view[written:], offset + written

    def truncate(self, descriptor: int, size: int) -> None:
        os.ftruncate(descriptor, size)

    def sync(self, descriptor: int) -> None:
        os.fdatasync(descriptor)

    def close(self, descriptor: int) -> None:
        os.close(descriptor)

    def rename(self, path: Path, target: Path) -> None:
        path.rename(target)

    def unlink(self, path: Path) -> None:
        path.unlink()

    def sync_directory(self, path: Path) -> None:
        sync_directory(path)


REAL_DISK = RealDisk()
