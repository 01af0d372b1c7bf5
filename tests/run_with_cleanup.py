"""Run a command, then clean up the processes, mounts and cgroups it leaked, even after Ctrl-C or a crash.

    python tests/run_with_cleanup.py COMMAND…

Daemons and containers are designed to outlive their parent, and pytest kills a test worker that takes 10 s to clean up.
All orphans become children of this process, so it kills those and no others. Mounts end with the run's mount namespace,
and `lib/harness/ownership.py` tells which cgroups and loop devices are the run's. The exit status is the command's:
the leak check in `conftest.py` has already reported by then.
"""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from lib.harness import leaks, ownership

from pyswarm.agent_runtime.kernel import numbers, syscalls
from pyswarm.deploy.lab.cgroups import cgroup_paths, remove_cgroup_tree


def run(command: list[str]) -> tuple[int, int]:
    """Return the exit status as a shell reports it, and the run's ID. Reap orphans meanwhile, as init would."""
    syscalls.prctl(numbers.PR_SET_CHILD_SUBREAPER, 1)
    # Blocked until the handlers are in place: the command may have children by then.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGHUP, signal.SIGTERM])
    defaults = [signal.SIGPIPE, signal.SIGXFSZ]
    child = os.posix_spawnp(command[0], command, os.environ, setsigdef=defaults, setsigmask=mask)
    run_id = ownership.run_id_of(child)
    ownership.claim(run_id, child)
    # The terminal signals the command directly.
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda number, _: _forward(number, child))
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    while (ended := os.wait())[0] != child:
        pass
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    status = os.waitstatus_to_exitcode(ended[1])
    return status if status >= 0 else 128 - status, run_id


def _forward(number: int, child: int) -> None:
    with suppress(ProcessLookupError):  # a signal to the process group has ended it already
        os.kill(child, number)


def kill_orphans() -> tuple[set[str], set[int]]:
    """Kill all orphans, and return the cgroups and the runs that they were in. Their children become ours in turn."""
    cgroups, runs = set(), set()
    while orphans := Path(f"/proc/self/task/{os.getpid()}/children").read_text().split():
        for pid in orphans:
            cgroups |= leaks.cgroups_of(Path("/proc", pid))
            runs.add(ownership.current_run(int(pid)))
            os.kill(int(pid), signal.SIGKILL)
            _thaw(pid)
        os.wait()
    return cgroups, runs


def _thaw(pid: str) -> None:
    """A process in a frozen cgroup only exits once thawed."""
    for line in Path("/proc", pid, "cgroup").read_text().splitlines():
        _, controller, path = line.split(":", 2)
        if controller == "freezer" and path.startswith("/pyswarm"):
            with suppress(FileNotFoundError):  # it has ended, and its cgroup was removed
                Path(f"/sys/fs/cgroup/freezer{path}/freezer.state").write_text("THAWED")


def remove(claims: ownership.Claims, cgroups: set[str]) -> None:
    """Remove what the run has claimed, and `cgroups` too, but no cgroup that a process is in."""
    for name in filter(lambda name: name in cgroups or claims.cover(name), leaks.cgroups()):
        if not any(file.read_text() for top in cgroup_paths(name) for file in top.rglob("cgroup.procs")):
            remove_cgroup_tree(name)
    for device in filter(claims.cover, leaks.loop_devices()):
        subprocess.run(["losetup", "--detach", device.split()[0]], check=False)  # it may have detached itself
    # A pytest that is killed leaves its temporary folders behind, such as those with the disks of virtual machines.
    # What it has mounted in them was in its own mount namespace.
    for folder in claims.folders:
        if folder.name.startswith("pyswarm-") and folder.is_dir():
            shutil.rmtree(folder)


def main() -> int:
    if os.geteuid() != 0:
        os.execvp(sys.argv[1], sys.argv[1:])
    ownership.isolate_mounts()
    cgroups_before = leaks.cgroups()
    status, run_id = run(sys.argv[1:])
    cgroups, runs = kill_orphans()
    # The wrapper of a nested run was killed with it. The run around this one continues.
    for ended in {run_id, *runs} - {ownership.current_run()}:
        remove(ownership.claims_of(ended), cgroups - cgroups_before)
    return status


if __name__ == "__main__":
    sys.exit(main())
