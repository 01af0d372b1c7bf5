"""Process information as `ps` shows it, read from /proc. A process that exits meanwhile is left out.

`cgroups/manager.py` lists a container's processes.
"""

import os
import pwd
from collections.abc import Iterable
from pathlib import Path

from pyswarm.common.procfs import ProcessStat
from pyswarm.proto.v1 import runtime_pb2 as pb

_TICKS = os.sysconf("SC_CLK_TCK")
LONGEST_COMMAND_BYTES = 4096
"""Command lines are truncated: thousands of processes may share megabytes of arguments."""
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_PTY_MAJORS = range(136, 144)
_CONSOLE_MAJOR = 4


def read_processes(pids: Iterable[int]) -> list[pb.ProcessRow]:
    """Return information on these processes, ordered by PID."""
    booted_at = _booted_at(Path("/proc/stat").read_text())
    processes = (_read(pid, booted_at) for pid in sorted(pids))
    return [process for process in processes if process is not None]


def user_name(uid: int) -> str:
    """Return a user's name on the host, or the UID if it has none."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def _read(pid: int, booted_at: float) -> pb.ProcessRow | None:
    directory = Path(f"/proc/{pid}")
    try:
        stat = ProcessStat((directory / "stat").read_bytes())
        with (directory / "cmdline").open("rb") as file:
            cmdline = file.read(LONGEST_COMMAND_BYTES).rstrip(b"\0")
        status = (directory / "status").read_text(errors="replace")
    except (FileNotFoundError, ProcessLookupError):
        return None
    # Not the directory's owner: that is root while a process is not dumpable.
    uid, gid = (int(line.split()[1]) for line in status.split("\n") if line.startswith(("Uid:", "Gid:")))
    return parse_process(pid, uid, stat, cmdline, booted_at, gid=gid)


def parse_process(
    pid: int, uid: int, stat: ProcessStat, cmdline: bytes, booted_at: float, *, gid: int = 0
) -> pb.ProcessRow:
    """Parse a process's `stat` and `cmdline` (proc(5)). A process without arguments is shown as its [name]."""
    group, session, foreground_group, priority, nice, threads = map(stat.field, (5, 6, 8, 18, 19, 20))
    flags = {"<": nice < 0, "N": nice > 0, "s": session == pid, "l": threads > 1, "+": foreground_group == group}
    command = cmdline.replace(b"\0", b" ").decode(errors="replace") or f"[{stat.name}]"
    return pb.ProcessRow(
        pid=pid,
        parent_pid=stat.field(4),
        uid=uid,
        started_at=booted_at + stat.start_ticks / _TICKS,
        cpu_seconds=stat.cpu_ticks / _TICKS,
        terminal=_terminal(stat.field(7)),
        command=command,
        name=stat.name,
        state=stat.state + "".join(flag for flag, is_set in flags.items() if is_set),
        virtual_bytes=stat.field(23),
        resident_bytes=stat.field(24) * _PAGE_BYTES,
        threads=threads,
        nice=nice,
        priority=priority,
        gid=gid,
        process_group=group,
        session=session,
    )


def _terminal(number: int) -> str:
    major, minor = os.major(number), os.minor(number)
    if major in _PTY_MAJORS:
        return f"pts/{(major - _PTY_MAJORS.start) * 256 + minor}"
    return f"tty{minor}" if major == _CONSOLE_MAJOR else "?"


def _booted_at(stat: str) -> float:
    return next(float(line.split()[1]) for line in stat.splitlines() if line.startswith("btime "))
