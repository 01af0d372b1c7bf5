"""A FUSE file system with one directory of files that back loop devices (linux/fuse.h). Answers may come late.

The serving process must never use the file system itself: killed while it waits for its own answer, it could not exit.
When it exits, the kernel aborts the connection, and all I/O fails.
"""

import errno
import os
import stat
import struct
from pathlib import Path
from typing import NamedTuple, Protocol

from pyswarm.agent_runtime.kernel import syscalls

_LOOKUP, _FORGET, _GETATTR, _OPEN, _READ, _WRITE, _RELEASE, _FSYNC, _FLUSH, _INIT = 1, 2, 3, 14, 15, 16, 18, 20, 25, 26
_INTERRUPT, _BATCH_FORGET = 36, 42
_ROOT = 1
_BIG_WRITES, _MAX_PAGES, _FOPEN_DIRECT_IO = 1 << 5, 1 << 22, 1
_WRITE_BYTES_MAX = 1 << 20
_HEADER = struct.Struct("=IIQQ16x")
_TRANSFER = struct.Struct("=8xQI20x")


class Request(NamedTuple):
    """A read if `data` is None. A flush is a write without data."""

    id: int
    inode: int
    offset: int
    size: int
    data: bytes | None


class Files(Protocol):
    """A file's name is a prefix, a dot and its inode number, which is at least 2."""

    def size_bytes(self, inode: int) -> int: ...

    def submit(self, request: Request) -> None:
        """Call `Fuse.answer` or `Fuse.fail`, now or later."""


class Fuse:
    def __init__(self, mount_point: Path) -> None:
        self._device = os.open("/dev/fuse", os.O_RDWR)
        syscalls.mount("fake-drbd", mount_point, "fuse", 0, f"fd={self._device},rootmode=40000,user_id=0,group_id=0")

    def serve(self, files: Files) -> None:
        buffer = memoryview(bytearray(_WRITE_BYTES_MAX + 4096))
        while True:
            length = os.readv(self._device, [buffer])
            _, opcode, id, inode = _HEADER.unpack_from(buffer)
            body = buffer[_HEADER.size : length]
            if opcode in (_READ, _WRITE):
                offset, size = _TRANSFER.unpack_from(body)
                files.submit(
                    Request(id, inode, offset, size, bytes(body[_TRANSFER.size :]) if opcode == _WRITE else None)
                )
            elif opcode == _FSYNC:
                files.submit(Request(id, inode, 0, 0, b""))
            elif opcode == _INIT:
                limits = (0, _BIG_WRITES | _MAX_PAGES, 0, 0, _WRITE_BYTES_MAX, 1, _WRITE_BYTES_MAX // 4096)
                self._reply(id, struct.pack("=IIIIHHIIH34x", 7, 31, *limits))
            elif opcode == _LOOKUP:
                inode = int(bytes(body[:-1]).rpartition(b".")[2])
                self._reply(id, struct.pack("=Q32x", inode) + _attributes(inode, files))
            elif opcode == _GETATTR:
                self._reply(id, bytes(16) + _attributes(inode, files))
            elif opcode == _OPEN:
                self._reply(id, struct.pack("=QI4x", 0, _FOPEN_DIRECT_IO))
            elif opcode not in (_FORGET, _BATCH_FORGET, _INTERRUPT):
                self._reply(id, error=0 if opcode in (_RELEASE, _FLUSH) else errno.ENOSYS)

    def answer(self, request: Request, data: bytes = b"") -> None:
        self._reply(request.id, struct.pack("=I4x", request.size) if request.data else data)

    def fail(self, request: Request) -> None:
        self._reply(request.id, error=errno.EIO)

    def _reply(self, id: int, body: bytes = b"", *, error: int = 0) -> None:
        with syscalls.suppress_errno(errno.ENOENT):  # the requester was killed
            os.writev(self._device, [struct.pack("=IiQ", 16 + len(body), -error, id), body])


def _attributes(inode: int, files: Files) -> bytes:
    mode, size = (stat.S_IFDIR | 0o700, 0) if inode == _ROOT else (stat.S_IFREG | 0o600, files.size_bytes(inode))
    return struct.pack("=QQ44xII12xI4x", inode, size, mode, 1, 4096)
