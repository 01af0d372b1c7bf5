"""The wire protocol between daemon and spawner: one JSON object per datagram on a SEQPACKET socket, with SCM_RIGHTS.

Each child blocks on a start barrier (a pipe) until its parent or the daemon writes to it.

daemon -> spawner
    {"op": "start", "id", "into_cgroup", "terminal"}
        Descriptors: the program (memfd), the container's directory, its cgroup v2 directory if `into_cgroup`, the
        terminal's master if `terminal`, then the program's slots. With `beside`, the last slot is a pidfd, and the
        child is cloned into that process's PID namespace. With `pauses`, the child sets itself up while process.json is
        being written, and then waits at the barrier a second time until the file is on disk.
    {"op": "hold", "id", "into_cgroup", "terminal"}
        Like start, with a program that pauses at the barrier a second time. Nothing is published on disk, and the child
        exits when this daemon disconnects, unless the daemon has released it by then (`release_barrier`).
    {"op": "drop", "id"}
        Terminate a held child.
    {"op": "exec", "id", "into_cgroup"}
        Like start, for another process in a running container, but without a directory: nothing is written to disk,
        and the process is forgotten when it exits. The first slot is a pidfd of the container's main process.
    {"op": "terminal", "id"}
        Request the master of a container's terminal.
    {"op": "release", "id"}
        The exit record and all output have been saved: forget the container.


spawner -> daemon
    {"event": "hello", "version", "pid", "containers": [id, ...], "accepts_pauses": true}
        The first message to every daemon that connects. A spawner outlives upgrades, so the daemon refuses one with
        another version or without that flag, which came later than the version.
    {"event": "held", "id", "record"}
        The child is set up and waiting. `record` is its process.json, to be published before it is released.
        Descriptors: its start barrier, and the socket on which it reports a failure, which execve closes.
    {"event": "started", "id", "pid", "start_ticks", "started_at"}
        The child has reached execve; process.json is on disk.
    {"event": "failed", "id", "index", "errno"}
        The child has exited because operation `index` failed (-1: it could not be cloned).
    {"event": "terminal", "id"}
        With the terminal's descriptor, or without one if the container has no terminal.
    {"event": "exit", "id", "status", "finished_at"}
        As in exit.json, which is already on disk.

`process.json` and `exit.json` in the container's directory give the same information to a daemon that was not
connected. Standard library only; shared by both sides.
"""

import array
import fcntl
import json
import os
import socket
import termios
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import Any

VERSION = 2
LARGEST_MESSAGE_BYTES = 128 * 1024
MAX_DESCRIPTORS = 250
"""The kernel passes at most 253 descriptors with one message."""

_encoder = json.JSONEncoder(separators=(",", ":"))
_ANCILLARY_BYTES = socket.CMSG_LEN(MAX_DESCRIPTORS * 4)

_RECORD_BYTES = 256
"""Larger than any record; the rest is padded with spaces."""
_RELEASE_BYTES = b"GO"
"""The child reads one byte; the other stays in the barrier's pipe as proof that the child was released."""
PROCESS_FILE = "process.json"
EXIT_FILE = "exit.json"


def encode(message: dict[str, Any]) -> bytes:
    return _encoder.encode(message).encode()


def send(connection: socket.socket, data: bytes, descriptors: Sequence[int] = ()) -> None:
    """Send an encoded message. Raises OSError; BlockingIOError if the socket buffer is full."""
    if descriptors:
        socket.send_fds(connection, [data], descriptors, socket.MSG_NOSIGNAL)
    else:
        connection.sendmsg([data], (), socket.MSG_NOSIGNAL)


def receive(
    connection: socket.socket, decode: Callable[[bytearray], dict[str, Any]] = json.loads
) -> tuple[dict[str, Any] | None, list[int]]:
    """Return the next message and its descriptors; None at EOF. Raises BlockingIOError if there is none yet.

    Returns all descriptors or none: none if this process has too many open to receive them.
    """
    buffer = _receive_buffer()
    length, ancillary, flags, _ = connection.recvmsg_into([buffer], _ANCILLARY_BYTES, socket.MSG_CMSG_CLOEXEC)
    descriptors = array.array("i")
    for level, kind, data in ancillary:
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
            descriptors.frombytes(data[: len(data) - len(data) % descriptors.itemsize])
    if flags & socket.MSG_CTRUNC:
        while descriptors:
            os.close(descriptors.pop())
    return (decode(buffer[:length]) if length else None), list(descriptors)


@cache
def _receive_buffer() -> bytearray:
    """Reused for each message: allocating and freeing this much memory costs more than handling the message."""
    return bytearray(LARGEST_MESSAGE_BYTES)


def release_barrier(barrier: int) -> None:
    """Release a held process. Raises BrokenPipeError if it is gone."""
    os.write(barrier, _RELEASE_BYTES)


def is_barrier_released(barrier: int) -> bool:
    """Return whether any process has called `release_barrier` on this start barrier."""
    return fcntl.ioctl(barrier, termios.FIONREAD, bytes(4)) != bytes(4)


def peek(report: int, size: int) -> bytes:
    """Return what a child has reported without consuming it, so that other holders of the socket can read it too."""
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, 0, fileno=report)
    try:
        return connection.recv(size, socket.MSG_PEEK)
    finally:
        connection.detach()


def write_record(directory: int, name: str, record: dict[str, Any]) -> None:
    """Atomically write a small file in the directory open as `directory`."""
    prepare_record(directory, name, record)
    os.rename(_temporary_name(name), name, src_dir_fd=directory, dst_dir_fd=directory)


def prepare_record(directory: int, name: str, record: dict[str, Any]) -> None:
    """Write a record under a temporary name; `publish_record` publishes it."""
    _write(_temporary_name(name), record, os.O_CREAT | os.O_TRUNC, directory)


def publish_record(path: str) -> None:
    """Publish a prepared record. Raises OSError."""
    os.rename(_temporary_name(path), path)


def rewrite_record(path: str, record: dict[str, Any]) -> None:
    """Rewrite an existing record in place: its values may change, but not its fields. Raises OSError."""
    _write(path, record, 0)


def delete_record(directory: int, name: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(name, dir_fd=directory)


def _temporary_name(name: str) -> str:
    return f"{name}.new"


def _write(name: str, record: dict[str, Any], flags: int, directory: int | None = None) -> None:
    descriptor = os.open(name, os.O_WRONLY | os.O_CLOEXEC | flags, 0o600, dir_fd=directory)
    try:
        # Fixed length, so that it overwrites all of the previous content.
        os.write(descriptor, encode(record).ljust(_RECORD_BYTES))
    finally:
        os.close(descriptor)
