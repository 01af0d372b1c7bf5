"""Fork server that runs `pyswarm …` on a lab's hosts without importing the CLI each time, which takes half a second.

A process with the CLI preloaded forks for each command. The child enters the host's namespaces and continues as
`nsenter … pyswarm …` would. This matters because code that drives a lab polls many times a second, on the CPUs that its
daemons need.

This module is the client; `fork_server_main.py` is that process.
"""

import json
import os
import select
import signal
import socket
import subprocess
import threading
from collections.abc import Mapping, Sequence

from pyswarm.common import libc
from pyswarm.common.interpreter import python_command
from pyswarm.deploy.lab.process import start_daemon

NUMBER_BYTES = 4


class ForkServer:
    """Client of a lab's fork server, which is started by the first command. Commands may run concurrently."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._socket: socket.socket | None = None
        self._lock = threading.Lock()

    def run(
        self, arguments: Sequence[str], *, host: int, environment: Mapping[str, str], timeout_seconds: float, input: str
    ) -> subprocess.CompletedProcess[str]:
        """Run `pyswarm ARGUMENTS` in the namespaces of the pid `host`. Raises subprocess.TimeoutExpired."""
        request = {"arguments": arguments, "host": host, "environment": dict(environment)}
        streams = [libc.memfd_create(name) for name in ("stdin", "stdout", "stderr")]
        status_pipe, status_writer = os.pipe()
        try:
            os.pwrite(streams[0], input.encode(), 0)
            try:
                socket.send_fds(self._connect(), [json.dumps(request).encode()], [*streams, status_writer])
            finally:
                os.close(status_writer)
            status = _wait_for_status(status_pipe, ["pyswarm", *arguments], timeout_seconds)
            output, errors = (_content(stream) for stream in streams[1:])
            return subprocess.CompletedProcess(["pyswarm", *arguments], status, output, errors)
        finally:
            for descriptor in (*streams, status_pipe):
                os.close(descriptor)

    def close(self) -> None:
        """Stop the fork server. The next command starts a new one."""
        with self._lock:
            if self._process is not None and self._socket is not None:
                self._socket.close()
                self._process.wait()
            self._process = self._socket = None

    def _connect(self) -> socket.socket:
        with self._lock:
            if self._socket is None:
                self._socket, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
                with child_end:
                    command = python_command("-m", f"{__name__}_main", str(child_end.fileno()))
                    self._process = start_daemon(command, pass_fds=[child_end.fileno()])
            return self._socket


def _wait_for_status(status_pipe: int, command: list[str], timeout_seconds: float) -> int:
    """Wait for a command's exit status. Its process first reports its pid."""
    pid = _read_number(status_pipe)
    if pid is None:
        return 1  # it failed to enter its host, and has printed why
    if not select.select([status_pipe], [], [], timeout_seconds)[0]:
        os.kill(pid, signal.SIGKILL)
        raise subprocess.TimeoutExpired(command, timeout_seconds)
    status = _read_number(status_pipe)
    assert status is not None, "the process that waits for the command exited before it"
    return status


def _read_number(status_pipe: int) -> int | None:
    """Return the next number that was written, or None after the last one."""
    data = os.read(status_pipe, NUMBER_BYTES)
    return int.from_bytes(data, "little", signed=True) if data else None


def _content(stream: int) -> str:
    return os.pread(stream, os.fstat(stream).st_size, 0).decode()
