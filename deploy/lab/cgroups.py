"""Set the CPU weight of the labs' cgroup, and remove a host's cgroups, as a reboot would on a real machine."""

import errno
import os
import time
from contextlib import suppress
from pathlib import Path

from pyswarm.common.procfs import read_mountinfo

CGROUP_ROOT = Path("/sys/fs/cgroup")
_REMOVE_TIMEOUT_SECONDS = 5.0
_WEIGHT_IN_PROCESSES = 8


def hierarchies() -> list[Path]:
    """Return the mount points of every cgroup hierarchy, v1 and v2."""
    return sorted({Path(mount.mount_point) for mount in read_mountinfo() if mount.file_system in ("cgroup", "cgroup2")})


def cgroup_paths(name: str) -> list[Path]:
    """Return the directories called `name` that exist now, over all hierarchies."""
    return [path for path in (root / name for root in hierarchies()) if path.is_dir()]


def set_lab_cpu_weight(name: str = "pyswarm-lab") -> None:
    """Give the labs' cgroup, or another top-level one, the CPU weight of several processes.

    The daemons of every host move into it. With the default weight, all of them together would get no more CPU time
    than one busy process of this machine.
    """
    for root in hierarchies():
        control = root / "cgroup.subtree_control"
        if (root / "cpu.shares").exists():
            file, weight = "cpu.shares", 1024
        elif control.exists() and "cpu" in control.read_text().split():
            file, weight = "cpu.weight", 100
        else:
            continue
        # Another lab's shutdown may have removed the empty cgroup. The next host to boot sets the weight again.
        with suppress(FileNotFoundError):
            (root / name).mkdir(exist_ok=True)
            (root / name / file).write_text(str(_WEIGHT_IN_PROCESSES * weight))


def thaw_cgroup_tree(name: str) -> None:
    """Thaw a cgroup and its descendants: on cgroup v1, SIGKILL does not kill a frozen process."""
    for directory, _, _ in os.walk(CGROUP_ROOT / "freezer" / name):
        try:
            Path(directory, "freezer.state").write_text("THAWED")
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENODEV):  # its daemon has just removed it
                raise


def remove_cgroup_tree(name: str) -> None:
    """Remove the cgroup `name` and its descendants in every hierarchy, and its lab parents if they are empty.

    Its processes must already be dead; the kernel may take a short while to release the last ones.
    """
    for top in (root / name for root in hierarchies()):
        for directory, _, _ in os.walk(top, topdown=False):
            _remove(Path(directory))
        for parent in top.parents:
            if not parent.name.startswith("pyswarm-lab") and "pyswarm-lab" not in parent.parts:
                break
            try:
                parent.rmdir()
            except FileNotFoundError:
                continue
            except OSError:
                break  # another host or lab still has cgroups there


def _remove(directory: Path) -> None:
    deadline = time.monotonic() + _REMOVE_TIMEOUT_SECONDS
    while True:
        try:
            directory.rmdir()
            return
        except FileNotFoundError:
            return
        except OSError as error:
            # There is no event for "the last dying task has left this v1 cgroup".
            if error.errno != errno.EBUSY or time.monotonic() > deadline:
                raise
            time.sleep(0.01)
