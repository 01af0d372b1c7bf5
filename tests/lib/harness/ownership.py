"""Tell one test run's resources from those of the runs beside it. `leaks.py` and `run_with_cleanup.py` use this.

Processes inherit the run's ID, and its mounts are in a mount namespace of its own. The kernel records no owner for
cgroups, links, nft tables and loop devices. Tests name those after their pid or after a temporary directory, so each
run lists its pids and directories in a file that the other runs read.
"""

import os
import re
import resource
import tempfile
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pyswarm.agent_runtime.kernel import numbers, syscalls

CLAIMS = Path("/run/pyswarm-test-runs")
_KEEP_SECONDS = 24 * 3600
_PID_BITS = 22
_RLIMIT_LOCKS = numbers.RLIMIT_NUMBERS["RLIMIT_LOCKS"]
"""Carries the run's ID. Linux does not enforce this limit, and unlike a variable it reaches daemons and containers."""


@dataclass(frozen=True)
class Claims:
    pids: frozenset[int]
    folders: frozenset[Path]

    def cover(self, name: str) -> bool:
        """Whether the name contains one of the pids, in decimal or as in a lab's name, or one of the folders."""
        for pid in self.pids:
            if name == f"pyswarm-lab-{user_id_of(pid)}":
                return True
            if re.search(rf"-{pid}(?![0-9a-z_])|^pyswarm-lab/[a-z]{{1,4}}{pid:x}(n\d+)?$", name):
                return True
        stem = name.partition(".")[0]  # without the suffix of a node's sibling cgroups
        # Not the whole path: once its mount namespace is gone, a loop device names its file from the mount point on.
        return any(f"/{folder.name}/" in name or stem.endswith(f"-{folder.name}") for folder in self.folders)


def user_id_of(pid: int) -> int:
    """Return the id of the temporary user whose labs a test process runs. Their cgroups are named after it."""
    return 100_000_000 + pid


def run_id_of(first_pid: int) -> int:
    """Return the ID of the run that this process starts, which may be a zombie."""
    start_ticks = int(Path(f"/proc/{first_pid}/stat").read_text().rsplit(")", 1)[1].split()[19])
    return start_ticks << _PID_BITS | first_pid


def current_run(pid: int = 0) -> int:
    """Return the ID of the run that a process belongs to, by default this one, or -1."""
    if pid == 0:
        return resource.getrlimit(_RLIMIT_LOCKS)[0]
    # Not prlimit(), which needs CAP_SYS_RESOURCE for another user's process.
    limit = re.search(r"^Max file locks +(\d+)", Path(f"/proc/{pid}/limits").read_text(), re.MULTILINE)
    return int(limit[1]) if limit else -1


def start_run() -> None:
    """Make this process the first of a new run."""
    resource.setrlimit(_RLIMIT_LOCKS, (run_id_of(os.getpid()), resource.getrlimit(_RLIMIT_LOCKS)[1]))
    isolate_mounts()
    for file in CLAIMS.glob("*"):
        with suppress(FileNotFoundError):  # another run has removed it
            if file.stat().st_mtime < time.time() - _KEEP_SECONDS:
                file.unlink()


def isolate_mounts() -> None:
    """Enter a mount namespace whose mounts no other run sees, and which the kernel removes with its last process.

    Its mounts are shared, as under systemd, so a program that would change such a machine's mounts changes these.
    """
    try:
        syscalls.unshare(numbers.CLONE_NEWNS)
    except PermissionError:
        return  # root without CAP_SYS_ADMIN, as in a container, cannot mount anything either
    # Private first, or they would remain the peers of the machine's mounts.
    syscalls.mount("none", "/", "", numbers.MS_REC | numbers.MS_PRIVATE)
    syscalls.mount("none", "/", "", numbers.MS_REC | numbers.MS_SHARED)


def claim(run: int, thing: int | Path) -> None:
    """Record a pid or a folder as the run's."""
    CLAIMS.mkdir(exist_ok=True)
    with (CLAIMS / str(run)).open("a") as file:
        file.write(f"{thing}\n")


def claim_this_process() -> None:
    """Claim this process's pid, and each temporary directory that it creates from now on."""
    run = current_run()
    claim(run, os.getpid())
    # Opened now: tests change their user, their root directory and their mounts.
    descriptor = os.open(CLAIMS / str(run), os.O_WRONLY | os.O_APPEND)
    pid, mkdtemp = os.getpid(), tempfile.mkdtemp

    def claiming_mkdtemp(*arguments: Any, **options: Any) -> Any:
        folder = mkdtemp(*arguments, **options)
        if os.getpid() == pid:
            os.write(descriptor, os.fsencode(folder) + b"\n")
        return folder

    tempfile.mkdtemp = claiming_mkdtemp  # not an audit hook, which would slow down every test


def claims_of(run: int) -> Claims:
    return _read([CLAIMS / str(run)])


def claims_of_others(run: int) -> Claims:
    return _read(file for file in CLAIMS.glob("*") if file.name != str(run))


def _read(files: Iterable[Path]) -> Claims:
    lines = []
    for file in files:
        with suppress(FileNotFoundError):  # it has expired
            lines += file.read_text().splitlines()
    return Claims(
        frozenset(int(line) for line in lines if line.isdigit()),
        frozenset(Path(line) for line in lines if line.startswith("/")),
    )
