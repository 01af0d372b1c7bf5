"""Parsers of /proc/PID/stat and /proc/PID/mountinfo; see proc_pid_stat(5) and proc_pid_mountinfo(5). Also the boot id.

The runtime's smallest processes import this module, so it imports next to nothing.
"""

import os
from typing import NamedTuple


class ProcessStat:
    """The fields of a stat file. Each is converted when it is read, since most callers need one."""

    def __init__(self, content: bytes) -> None:
        # The command name is in parentheses and may itself contain spaces and parentheses.
        head, _, tail = content.rpartition(b")")
        self._name = head.partition(b"(")[2]
        self._fields = tail.split()

    def field(self, number: int) -> int:
        """Return a numeric field by its number in the manual page, from 4 on."""
        return int(self._fields[number - 3])

    @property
    def name(self) -> str:
        return self._name.decode(errors="replace")

    @property
    def state(self) -> str:
        return self._fields[0].decode()

    @property
    def has_exited(self) -> bool:
        """Whether the process is a zombie or dead."""
        return self.state in "ZX"

    @property
    def cpu_ticks(self) -> int:
        """Time spent in user and kernel mode."""
        return self.field(14) + self.field(15)

    @property
    def start_ticks(self) -> int:
        """When the process started, in clock ticks since boot."""
        return self.field(22)


def read_stat(directory: int | str | os.PathLike[str]) -> ProcessStat | None:
    """Read the stat file for a pid, or for the /proc directory of a process or thread; None if it has exited."""
    path = f"/proc/{directory}/stat" if isinstance(directory, int) else f"{os.fspath(directory)}/stat"
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            return ProcessStat(os.read(descriptor, 4096))
        finally:
            os.close(descriptor)
    except (FileNotFoundError, ProcessLookupError):
        return None


def live_start_ticks(pid: int) -> int | None:
    stat = read_stat(pid)
    return None if stat is None or stat.has_exited else stat.start_ticks


class MountInfo(NamedTuple):
    """One line of a mountinfo file."""

    root: str
    """The mounted path within its file system."""
    mount_point: str
    optional_fields: tuple[str, ...]
    """The propagation state, such as "shared:1"."""
    file_system: str
    super_options: tuple[str, ...]


def parse_mountinfo(content: bytes) -> list[MountInfo]:
    mounts = []
    for line in filter(None, content.split(b"\n")):
        before, _, after = line.partition(b" - ")
        _, _, _, root, point, _, *optional = before.split(b" ")
        file_system, _source, options = after.split(b" ", 2)
        mounts.append(
            MountInfo(
                root=_unescape(root),
                mount_point=_unescape(point),
                optional_fields=tuple(map(os.fsdecode, optional)),
                file_system=os.fsdecode(file_system),
                super_options=tuple(os.fsdecode(options).split(",")),
            )
        )
    return mounts


def read_mountinfo(pid: int | str = "self") -> list[MountInfo]:
    """Return the mounts that a process sees, in the kernel's order."""
    with open(f"/proc/{pid}/mountinfo", "rb") as file:
        return parse_mountinfo(file.read())


def _unescape(path: bytes) -> str:
    """The kernel writes a space, tab, newline or backslash as a backslash and three octal digits."""
    first, *escaped = path.split(b"\\")
    return os.fsdecode(first + b"".join(bytes([int(part[:3], 8)]) + part[3:] for part in escaped))


def boot_id() -> str:
    with open("/proc/sys/kernel/random/boot_id", "rb") as file:
        return file.read().decode().strip()


def machine_identity() -> str:
    """Return a value that changes when this machine reboots: the kernel's boot id and our pid namespace.

    A lab host shares its machine's kernel, so its reboot changes only the namespace.
    """
    return f"{boot_id()} {os.readlink('/proc/self/ns/pid')}"
