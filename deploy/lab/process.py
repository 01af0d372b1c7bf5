"""Start a lab's processes outside the machine's mount namespace, and keep handles for them.

A handle holds the pid and the start time, so that a reused pid is detected.
"""

import os
import select
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from pyswarm.common import libc
from pyswarm.common.procfs import live_start_ticks


def start_daemon(
    command: Sequence[str],
    *,
    stdin: IO[bytes] | int = subprocess.DEVNULL,
    stdout: IO[bytes] | int | None = None,
    stderr: IO[bytes] | int | None = None,
    env: Mapping[str, str] | None = None,
    pass_fds: Sequence[int] = (),
) -> "subprocess.Popen[bytes]":
    """Start a background process of a lab. Neither Ctrl-C nor closing the caller's terminal stops it."""
    return subprocess.Popen(
        with_own_mounts(command),
        stdin=stdin,
        stdout=stdout,
        stderr=stderr,
        env=env,
        pass_fds=pass_fds,
        cwd="/",
        start_new_session=True,
    )


def with_own_mounts(command: Sequence[str]) -> list[str]:
    """Return a command line that runs `command`, under the same pid, where it cannot change the machine's mounts.

    systemd makes mounts shared, so even what a program unmounts in a namespace of its own is unmounted on the machine.
    Slave mounts pass changes only inwards. Private ones would also keep a disk busy that the user has unmounted.
    """
    return ["unshare", "--mount", "--propagation=slave", "--", *command]


@dataclass(frozen=True)
class ProcessHandle:
    """`start_ticks` is field 22 of /proc/PID/stat: clock ticks from boot to the process's start."""

    pid: int
    start_ticks: int

    @classmethod
    def of(cls, pid: int) -> "ProcessHandle":
        """Return the handle of a running process; raises ProcessLookupError when there is none."""
        ticks = live_start_ticks(pid)
        if ticks is None:
            raise ProcessLookupError(pid)
        return cls(pid, ticks)

    @property
    def is_running(self) -> bool:
        return live_start_ticks(self.pid) == self.start_ticks

    @property
    def network_namespace(self) -> Path:
        return Path(f"/proc/{self.pid}/ns/net")

    def network_command(self, *arguments: str) -> list[str]:
        """Return the command line that runs `arguments` in this process's network namespace."""
        return with_own_mounts(["nsenter", "--target", str(self.pid), "--net", "--", *arguments])

    def send(self, number: signal.Signals) -> bool:
        """Send a signal, and return whether the process still existed."""
        with suppress(ProcessLookupError), self._pidfd() as descriptor:
            libc.pidfd_send_signal(descriptor, number)
            return True
        return False

    def kill(self, number: signal.Signals | None = None, *, timeout_seconds: float = 15.0) -> None:
        """Send a signal, by default SIGKILL, and wait for the process to exit. Raises TimeoutError."""
        number = number or signal.SIGKILL  # not in the signature: `pyswarm lab --help` imports this on Windows too
        with suppress(ProcessLookupError), self._pidfd() as descriptor:
            libc.pidfd_send_signal(descriptor, number)
            if not select.select([descriptor], [], [], timeout_seconds)[0]:
                raise TimeoutError(f"process {self.pid} survived {number.name} for {timeout_seconds} s")

    @contextmanager
    def _pidfd(self) -> Iterator[int]:
        """Raises ProcessLookupError if the process has exited, or its pid has been reused."""
        descriptor = libc.pidfd_open(self.pid)
        try:
            if not self.is_running:
                raise ProcessLookupError(self.pid)
            yield descriptor
        finally:
            os.close(descriptor)


@contextmanager
def killed_on_failure(process: "subprocess.Popen[bytes]") -> Iterator[None]:
    """Kill a newly started process if it does not come up, or if the wait for it is interrupted.

    It has not been recorded anywhere yet, so it would otherwise leak.
    """
    try:
        yield
    except BaseException:
        process.kill()
        process.wait()
        raise


def only_child(pid: int) -> int:
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    if len(children) != 1:
        raise RuntimeError(f"process {pid} has {len(children)} children, expected one")
    return int(children[0])
