"""Open container terminals in the container's own devpts, so that they have a name there.

Programs look up a terminal's name under /dev/pts. A terminal from the host's devpts would have a name that does not
exist in the container.
"""

import fcntl
import os
import stat
import struct
import termios

from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.syscalls import openat2, statfs_kind

_DEVPTS_MAGIC = 0x1CD1
_PTMX = os.makedev(5, 2)
_LOCAL_MODES = 3
_FLAGS = os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC


def open_pair(devpts: int) -> tuple[int, int]:
    """Return (non-blocking master, slave) of a new terminal in the devpts whose root is `devpts`. Raises OSError."""
    master = os.open("ptmx", _FLAGS | os.O_NONBLOCK, dir_fd=devpts)
    try:
        fcntl.ioctl(master, n.TIOCSPTLCK, struct.pack("=i", 0))
        return master, fcntl.ioctl(master, n.TIOCGPTPEER, _FLAGS)
    except BaseException:
        os.close(master)
        raise


def awaits_input(master: int) -> bool:
    """Whether a program on the terminal waits for input, such as a shell at its prompt. Raises OSError."""
    slave = fcntl.ioctl(master, n.TIOCGPTPEER, _FLAGS | os.O_NONBLOCK)
    try:
        # Line editors and full-screen programs leave canonical mode, and a shell restores it for each command.
        if not termios.tcgetattr(slave)[_LOCAL_MODES] & termios.ICANON:
            return True
        os.read(slave, 0)  # EAGAIN while another reader is blocked: see `atomic_read_lock` in n_tty.c
    except BlockingIOError:
        return True
    finally:
        os.close(slave)
    return False


def devpts_of(root: int) -> int | None:
    """Open /dev/pts of the container whose root directory is `root`, if it really is a devpts. A process that may mount
    in the container could have replaced it (CVE-2025-52565).
    """
    resolve = n.RESOLVE_IN_ROOT | n.RESOLVE_NO_SYMLINKS | n.RESOLVE_NO_MAGICLINKS
    try:
        directory = openat2(root, "/dev/pts", os.O_RDONLY | os.O_DIRECTORY, resolve=resolve)
    except OSError:
        return None
    try:
        ptmx = os.stat("ptmx", dir_fd=directory, follow_symlinks=False)
        if statfs_kind(directory) == _DEVPTS_MAGIC and stat.S_ISCHR(ptmx.st_mode) and ptmx.st_rdev == _PTMX:
            return directory
    except OSError:
        pass
    os.close(directory)
    return None
