"""Confine a mutation run. A mutant of code that deletes may delete the wrong path, and the tests run as root.

The run gets its own mount, network, PID, IPC and UTS namespaces. All of the machine's file systems are read-only, and
/dev has no disk. So tests that need cgroups or loop devices fail there, and catch no mutant.
"""

import fcntl
import os
import signal
import socket
import stat
import struct
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel import syscalls
from pyswarm.common.procfs import read_mountinfo

_MS_REMOUNT, _SIOCSIFFLAGS, _IFF_UP = 32, 0x8914, 1
_DEVICES = {"null": (1, 3), "zero": (1, 5), "full": (1, 7), "random": (1, 8), "urandom": (1, 9), "tty": (5, 0)}
_LINKS = {"ptmx": "pts/ptmx", "fd": "/proc/self/fd", "stdin": "fd/0", "stdout": "fd/1", "stderr": "fd/2"}


def enter(repository: Path) -> None:
    """Continue in the sandbox, in a new process. The calling process waits for it, and exits with its status.

    Files that are already open stay writable.
    """
    syscalls.unshare(n.CLONE_NEWPID)
    _continue_in_child(os.waitpid)
    syscalls.unshare(n.CLONE_NEWNS | n.CLONE_NEWNET | n.CLONE_NEWIPC | n.CLONE_NEWUTS)
    syscalls.mount("none", "/", "", n.MS_REC | n.MS_PRIVATE)
    for mount in read_mountinfo():
        if os.path.exists(mount.mount_point):  # a later mount may hide it
            with suppress(FileNotFoundError):  # another process has just removed it
                syscalls.mount("none", mount.mount_point, "", _MS_REMOUNT | n.MS_BIND | n.MS_RDONLY | n.MS_NODEV)
    syscalls.mount("proc", "/proc", "proc", 0)
    syscalls.mount("/proc/sys", "/proc/sys", "", n.MS_BIND)
    syscalls.mount("none", "/proc/sys", "", _MS_REMOUNT | n.MS_BIND | n.MS_RDONLY)
    _mount_devices()
    os.chdir(repository)
    _mount_scratch("/tmp", "/var/tmp", "/run")
    with socket.socket() as control:
        fcntl.ioctl(control, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))
    # The first process of a PID namespace ignores most signals, and has to reap the orphans.
    _continue_in_child(_reap_until)


def renew_scratch() -> None:
    """Give this process and its children an empty /tmp, which disappears with them."""
    syscalls.unshare(n.CLONE_NEWNS)
    _mount_scratch("/tmp")


def _mount_scratch(*directories: str) -> None:
    repository = Path.cwd()
    for directory in directories:
        syscalls.mount("scratch", directory, "tmpfs", 0, "mode=1777")
        if repository.is_relative_to(directory):
            repository.mkdir(parents=True)
            syscalls.mount(".", repository, "", n.MS_BIND | n.MS_REC)
            os.chdir(repository)


def _mount_devices() -> None:
    syscalls.mount("devices", "/dev", "tmpfs", 0, "mode=755")
    for name, number in _DEVICES.items():
        os.mknod(f"/dev/{name}", stat.S_IFCHR, os.makedev(*number))
        os.chmod(f"/dev/{name}", 0o666)
    for name, target in _LINKS.items():
        os.symlink(target, f"/dev/{name}")
    os.mkdir("/dev/shm")
    os.mkdir("/dev/pts")
    syscalls.mount("devpts", "/dev/pts", "devpts", 0, "newinstance,ptmxmode=666")


def _continue_in_child(wait: Callable[[int, int], tuple[int, int]]) -> None:
    if pid := os.fork():
        os._exit(os.waitstatus_to_exitcode(wait(pid, 0)[1]))
    syscalls.prctl(n.PR_SET_PDEATHSIG, signal.SIGKILL)


def _reap_until(pid: int, options: int) -> tuple[int, int]:
    while (child := os.waitpid(-1, options))[0] != pid:
        pass
    return child
