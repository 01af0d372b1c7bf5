"""The cgroups of a lab's hosts: where they are, their CPU weight, and their removal, as at a real machine's reboot.

Root's hosts use the machine's hierarchies directly. Any other user's hosts see only a delegated subtree, as a container
does. On cgroup v2 that is a scope of the user's systemd, which removes it with the host. On v1 it is a folder that
prepare-machine.sh has given to the user.
"""

import errno
import os
import shlex
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from pyswarm.common.procfs import read_mountinfo
from pyswarm.deploy.lab.rootless import rootless_uid

CGROUP_ROOT = Path("/sys/fs/cgroup")
_REMOVE_TIMEOUT_SECONDS = 5.0
_WEIGHT_IN_PROCESSES = 8


def hierarchies() -> list[Path]:
    """Return the top of every cgroup hierarchy, v1 and v2, as far as the caller's labs have one outside systemd."""
    mounts = {Path(mount.mount_point) for mount in read_mountinfo() if mount.file_system in ("cgroup", "cgroup2")}
    if rootless_uid() is None:
        return sorted(mounts)
    return sorted(filter(Path.is_dir, map(_own_top, mounts)))


def _own_top(mount_point: Path) -> Path:
    uid = rootless_uid()
    return mount_point if uid is None else mount_point / f"pyswarm-lab-{uid}"


def with_host_cgroups(command: Sequence[str], *, description: str) -> list[str]:
    """Return the command line that runs a host's `command`, under the same pid, with cgroups that it may change.

    It must start in a mount namespace of its own.
    """
    uid = rootless_uid()
    if uid is None:
        return list(command)

    # The machine's mounts are locked in a user namespace, so they can only be covered.
    mounts = [f"mount -t tmpfs -o mode=755 cgroups {CGROUP_ROOT}"]
    if (CGROUP_ROOT / "cgroup.controllers").exists():
        enter = ["env", f"XDG_RUNTIME_DIR=/run/user/{uid}", "systemd-run", "--user", "--scope", "--quiet", "--collect"]
        enter += ["--property=Delegate=yes", f"--description={description}", "env", "--unset=XDG_RUNTIME_DIR"]
        mounts.append(f"mount -t cgroup2 cgroup2 {CGROUP_ROOT}")
        # A cgroup with a process cannot enable controllers, and the host cannot move this one: it does not see its pid.
        mounts += [f"mkdir {CGROUP_ROOT}/init", _enter_cgroup(CGROUP_ROOT / "init")]
    else:
        enter = _after_shell_commands([_enter_cgroup(top) for top in hierarchies()])
        mounts += [_mount_v1_hierarchy(top.parent) for top in hierarchies()]
    return [*enter, "unshare", "--cgroup", *_after_shell_commands(mounts), *command]


def _enter_cgroup(cgroup: Path) -> str:
    """Return a shell command. The kernel reads 0 as the writer; systemd-run 258 and later would turn `$$` into `$`."""
    return f"echo 0 > {shlex.quote(str(cgroup))}/cgroup.procs"


def _mount_v1_hierarchy(mount_point: Path) -> str:
    """Return a shell command. A mount point is named after its controllers, such as `cpu,cpuacct`."""
    commands = [f"mount --mkdir -t cgroup -o {mount_point.name} cgroup {mount_point}"]
    if "," in mount_point.name:
        commands += [f"ln -s {mount_point.name} {CGROUP_ROOT / name}" for name in mount_point.name.split(",")]
    return "; ".join(commands)


def _after_shell_commands(commands: Sequence[str]) -> list[str]:
    return ["sh", "-ec", "; ".join([*commands, 'exec "$@"']), "sh"]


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
    for directory, _, _ in os.walk(_own_top(CGROUP_ROOT / "freezer") / name):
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
