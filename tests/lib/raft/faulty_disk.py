"""A real disk whose syncs and reads can be held up, and whose writes can be made to fail as on a full or broken one."""

import os
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from pyswarm.manager.raft.disk.files import RealDisk


@contextmanager
def _held(may: threading.Event) -> Iterator[None]:
    may.clear()
    try:
        yield
    finally:
        may.set()


class FaultyDisk(RealDisk):
    def __init__(self) -> None:
        self._may_sync = threading.Event()
        self._may_sync.set()
        self._may_read = threading.Event()
        self._may_read.set()
        self._errno = 0
        self.held = 0
        """Syncs that were held up so far."""
        self.held_reads = 0

    def stalled(self) -> AbstractContextManager[None]:
        """No sync returns within; those under way return at the end."""
        return _held(self._may_sync)

    def unreadable(self) -> AbstractContextManager[None]:
        """Block reads within the context, and fail any read on the event loop; pending reads return at the end."""
        return _held(self._may_read)

    def fail_with(self, errno: int) -> None:
        """Let every write and sync fail from now on; 0 ends it."""
        self._errno = errno

    def create(self, path: Path, size: int) -> int:
        self._may_fail()
        return super().create(path, size)

    def read(self, descriptor: int, size: int, offset: int) -> bytes:
        if not self._may_read.is_set():
            assert threading.current_thread() is not threading.main_thread(), "the event loop waits for the disk"
            self.held_reads += 1
            assert self._may_read.wait(60), "a test forgot to end a stall"
        return super().read(descriptor, size, offset)

    def write(self, descriptor: int, data: bytes | bytearray, offset: int) -> None:
        self._may_fail()
        super().write(descriptor, data, offset)

    def sync(self, descriptor: int) -> None:
        if not self._may_sync.is_set():
            self.held += 1
            assert self._may_sync.wait(60), "a test forgot to end a stall"
        self._may_fail()
        super().sync(descriptor)

    def _may_fail(self) -> None:
        if self._errno:
            raise OSError(self._errno, os.strerror(self._errno))
