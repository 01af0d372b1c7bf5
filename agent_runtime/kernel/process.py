"""Process identity, pidfds and exit statuses.

PIDs are reused, so a process is identified by its PID and its start time. Standard library only.
"""

import array
import fcntl
import os
import select
import struct
from contextlib import suppress
from typing import NamedTuple

from pyswarm.agent_runtime.kernel.files import small_files
from pyswarm.common import libc

_PIDFD_GET_INFO = 0xC040FF0B  # _IOWR(0xFF, 11, struct pidfd_info in its first size, 64 bytes)
_PIDFD_INFO_EXIT = 1 << 3
# mask, cgroup id, eleven ids of the process and its credentials, exit status
_INFO = struct.Struct("=QQ11Ii")


class ProcessId(NamedTuple):
    """A process, distinguished from any later one with the same pid. `start_ticks` is field 22 of its stat file."""

    pid: int
    start_ticks: int


def start_ticks(pid: int) -> int | None:
    """Return when `pid` was started, in clock ticks since boot; None if there is no such process."""
    try:
        text = small_files.read(f"/proc/{pid}/stat")
    except (FileNotFoundError, ProcessLookupError):
        return None
    # The command name in parentheses may itself contain spaces and parentheses.
    return int(text.rpartition(b")")[2].split()[19])


def open_pidfd(process: ProcessId) -> int | None:
    """Return a pidfd of exactly this process, or None if it was reaped or its pid was reused."""
    try:
        descriptor = libc.pidfd_open(process.pid)
    except ProcessLookupError:
        return None
    # Checked after opening: the pid cannot be reused while we hold the descriptor.
    if start_ticks(process.pid) != process.start_ticks:
        os.close(descriptor)
        return None
    return descriptor


def send_signal(process: ProcessId, number: int) -> None:
    """Signal exactly this process. Does nothing if it has exited."""
    if (pidfd := open_pidfd(process)) is not None:
        try:
            with suppress(ProcessLookupError):
                libc.pidfd_send_signal(pidfd, number)
        finally:
            os.close(pidfd)


def signal_group(leader: ProcessId, number: int) -> None:
    """Signal the process group of this process. Does nothing if it has exited."""
    if start_ticks(leader.pid) == leader.start_ticks:
        with suppress(ProcessLookupError):
            os.killpg(leader.pid, number)


def wait_for_exit(pidfd: int, seconds: float | None) -> bool:
    """Return whether the process exits in time."""
    poll = select.poll()
    poll.register(pidfd, select.POLLIN)
    return bool(poll.poll(None if seconds is None else seconds * 1000))


def pid_of(pidfd: int) -> int:
    """Return the pid behind a pidfd, -1 when the process is gone."""
    lines = small_files.read(f"/proc/self/fdinfo/{pidfd}").decode().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("Pid:"))


def supports_pidfd_exit_status() -> bool:
    """Return whether this kernel reports a reaped process's exit status through its pidfd (6.15 and later)."""
    return kernel_version() >= (6, 15)


def kernel_version() -> tuple[int, int]:
    major, minor = os.uname().release.split(".")[:2]
    return int(major), int(minor.split("-")[0])


def exit_status_of(pidfd: int) -> int | None:
    """Return the wait status through a pidfd opened while the process was alive; None until it is reaped.

    Raises OSError when the kernel cannot report it.
    """
    buffer = array.array("B", _INFO.pack(_PIDFD_INFO_EXIT, 0, *[0] * 12))
    fcntl.ioctl(pidfd, _PIDFD_GET_INFO, buffer)
    fields = _INFO.unpack(buffer.tobytes())
    return int(fields[-1]) if fields[0] & _PIDFD_INFO_EXIT else None


def exit_code(wait_status: int) -> int:
    """Return what a shell would show: the exit status, or 128 + n for a process killed by signal n."""
    if os.WIFSIGNALED(wait_status):
        return 128 + os.WTERMSIG(wait_status)
    return os.WEXITSTATUS(wait_status)
