"""A disk with a volatile write cache, served to QEMU over the NBD protocol.

Killing QEMU loses the guest's page cache, but no write that reached an image file, so a missing flush would go
unnoticed. This disk loses a random half of the blocks that were written since the last flush.
"""

import os
import random
import socket
import struct
import threading
from contextlib import suppress
from pathlib import Path

_BLOCK_BYTES = 4096
_OLDSTYLE_GREETING = struct.Struct(">8sQQI124x")
_REQUEST = struct.Struct(">6xHQQI")
_SIMPLE_REPLY = struct.Struct(">I4xQ")
_CLISERV_MAGIC, _SIMPLE_REPLY_MAGIC = 0x00420281861253, 0x67446698
_FLAG_HAS_FLAGS, _FLAG_SEND_FLUSH = 1, 4
_CMD_READ, _CMD_WRITE, _CMD_DISC, _CMD_FLUSH = range(4)


class VolatileDisk:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._random = random.Random(0)
        self._flushed_content: dict[int, bytes] = {}
        """By offset, for each block that was written since the last flush."""
        self._flush_stalled: threading.Event | None = None
        self.hang = threading.Lock()
        """While a test holds it, the disk completes no request."""
        self.writes = 0
        self.written_bytes = 0
        self.flushes = 0
        self.lost_blocks = 0

    def serve(self, connection: socket.socket) -> None:
        """Serve requests until the connection ends, which counts as a power failure."""
        self._flush_stalled = None
        with connection, self._path.open("r+b", buffering=0) as file:
            with suppress(ConnectionError):
                self._serve_requests(connection, file.fileno())
            for offset, content in self._flushed_content.items():
                if self._random.getrandbits(1):
                    os.pwrite(file.fileno(), content, offset)
                    self.lost_blocks += 1
            self._flushed_content.clear()

    def stall_flushes(self) -> threading.Event:
        """Complete no further flush on this connection. The event is set once the guest waits for one."""
        self._flush_stalled = threading.Event()
        return self._flush_stalled

    def _serve_requests(self, connection: socket.socket, fd: int) -> None:
        flags = _FLAG_HAS_FLAGS | _FLAG_SEND_FLUSH
        connection.sendall(_OLDSTYLE_GREETING.pack(b"NBDMAGIC", _CLISERV_MAGIC, os.fstat(fd).st_size, flags))
        with connection.makefile("rb") as requests:
            while len(header := requests.read(_REQUEST.size)) == _REQUEST.size:
                command, cookie, offset, length = _REQUEST.unpack(header)
                reply = _SIMPLE_REPLY.pack(_SIMPLE_REPLY_MAGIC, cookie)
                if command == _CMD_READ:
                    reply += os.pread(fd, length, offset)
                elif command == _CMD_WRITE:
                    if len(data := requests.read(length)) < length:
                        return
                    self._write(fd, data, offset)
                elif command == _CMD_FLUSH:
                    if self._flush_stalled is not None:
                        self._flush_stalled.set()
                        continue
                    self._flushed_content.clear()
                    self.flushes += 1
                else:
                    assert command == _CMD_DISC, f"NBD command {command} was not offered"
                    return
                with self.hang:
                    connection.sendall(reply)

    def _write(self, fd: int, data: bytes, offset: int) -> None:
        for block in range(offset - offset % _BLOCK_BYTES, offset + len(data), _BLOCK_BYTES):
            if block not in self._flushed_content:
                self._flushed_content[block] = os.pread(fd, _BLOCK_BYTES, block)
        os.pwrite(fd, data, offset)
        self.writes += 1
        self.written_bytes += len(data)
