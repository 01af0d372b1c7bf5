"""Detect resources that a test run leaks on the machine.

A census of processes, mounts, cgroups, network namespaces and links, nft tables, sockets and loop devices is taken
before and after: whatever is new afterwards is a leak, unless it is someone else's (`ownership.py`). A resource whose
owner cannot be told is reported by every run that it appeared in. A mount that has disappeared is reported too.
"""

import os
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from lib.harness import ownership

from pyswarm.common.procfs import MountInfo, read_mountinfo
from pyswarm.deploy.lab.cgroups import hierarchies
from pyswarm.worker.kernel import dumps

OURS = ("pyswarm", "docker-registry", "lab/init.py")
"""Words in a command line that make a process one of the product's or its tests'."""

_SHARED_CGROUPS = ("pyswarm-lab", "pyswarm-oci")
"""Parents that all runs create their cgroups in."""

_INITIAL_PID_NAMESPACE = "pid:[4026531836]"
"""The kernel's PROC_PID_INIT_INO."""

Census = dict[str, frozenset[str]]
T = TypeVar("T")


def census() -> Census:
    """Return, by kind, this run's processes and what they hold, and all that the kernel records no owner for."""
    own, _ = _processes()
    return {
        "process": frozenset(_of_each(own - {os.getpid()}, _command)),
        "mount": mounts(),
        "cgroup": cgroups(),
        "network namespace": frozenset(_of_each(own, lambda process: [os.readlink(process / "ns/net")])),
        "link": frozenset(name for _, name in socket.if_nameindex()),
        "nft table": _nft_tables(),
        "socket": _sockets(own),
        "loop device": loop_devices(),
    }


def leaks(before: Census, after: Census) -> list[str]:
    """Return a line for each thing that is there after, was not before, and is not someone else's.

    Also return one for each mount that is gone.
    """
    new = {kind: after[kind] - before[kind] for kind in before}
    unowned = [(kind, name) for kind in ("cgroup", "link", "nft table", "loop device") for name in new[kind]]
    if unowned:
        run = ownership.current_run()
        own, others, in_use = ownership.claims_of(run), ownership.claims_of_others(run), _used_by_others()
        for kind, name in unowned:
            # Loop devices have no namespace: a container sees those of its host, but not who uses them.
            may_be_hosts = kind == "loop device" and is_in_container()
            if not own.cover(name) and (may_be_hosts or name.split()[0] in in_use or others.cover(name)):
                new[kind] -= {name}

    # When the machine removes a mount point, as Docker does, the kernel unmounts it in every namespace.
    unmounted = before["mount"] - after["mount"]
    new["lost mount"] = frozenset(mount for mount in unmounted if os.path.isdir(mount.rpartition(" #")[0]))
    return [f"{kind}: {thing}" for kind in new for thing in sorted(new[kind])]


def is_in_container() -> bool:
    return os.readlink("/proc/self/ns/pid") != _INITIAL_PID_NAMESPACE


def mounts() -> frozenset[str]:
    """Return each mount point with the mount's ID, which tells it from a mount that covers it."""
    rows = [line.split() for line in _lines("/proc/self/mountinfo")]
    return frozenset(f"{row[4]} #{row[0]}" for row in rows)


def mount_table(*own: Path) -> list[MountInfo]:
    """Return the machine's mounts, without those in the temporary directories of tests that run at the same time."""
    temporary = Path(tempfile.gettempdir())

    def is_foreign(point: Path) -> bool:
        return temporary in point.parents and not any(map(point.is_relative_to, own))

    return [mount for mount in read_mountinfo() if not is_foreign(Path(mount.mount_point))]


def cgroups() -> frozenset[str]:
    """Return the names of the tests' cgroups, over all hierarchies."""
    names = set()
    for root in hierarchies():
        for pattern in ("pyswarm*/", *(f"{parent}/*/" for parent in _SHARED_CGROUPS)):
            with suppress(FileNotFoundError):  # another run has removed a shared parent
                names |= {str(path.relative_to(root)) for path in root.glob(pattern)}
    return frozenset(names.difference(_SHARED_CGROUPS))


def cgroups_of(process: Path) -> set[str]:
    """Return the cgroups that /proc/PID is in, named as by `cgroups`."""
    paths = [line.split(":", 2)[2].split("/")[1:] for line in _lines(process / "cgroup")]
    names = {"/".join(path[: 2 if path[0] in _SHARED_CGROUPS else 1]) for path in paths}
    return {name for name in names if name.startswith("pyswarm")}


def loop_devices() -> frozenset[str]:
    return frozenset(_output("losetup", "--noheadings", "--raw", "--output", "NAME,BACK-FILE"))


def _nft_tables() -> frozenset[str]:
    try:
        return frozenset(f"table {table}" for table in dumps.tables())
    except PermissionError:
        return frozenset()  # root without CAP_NET_ADMIN, as in a container, cannot create one either


def _processes() -> tuple[set[int], set[int]]:
    """Return the pids of this run, and all others."""
    run, pids = ownership.current_run(), {int(name) for name in os.listdir("/proc") if name.isdigit()}
    own = _of_each(pids, lambda process: [int(process.name)] if ownership.current_run(int(process.name)) == run else [])
    return own, pids - own


def _of_each(pids: Iterable[int], read: Callable[[Path], Iterable[T]]) -> set[T]:
    values: set[T] = set()
    for pid in pids:
        with suppress(OSError):  # it has exited, or is a kernel thread
            values.update(read(Path(f"/proc/{pid}")))
    return values


def _command(process: Path) -> list[str]:
    """A zombie's command line is empty."""
    command = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace").strip()
    return [f"{process.name} {command[:160]}"] if any(word in command for word in OURS) else []


def _sockets(pids: set[int]) -> frozenset[str]:
    held = set()
    for descriptor in _of_each(pids, lambda process: (process / "fd").iterdir()):
        with suppress(OSError):  # it was closed
            held.add(os.readlink(descriptor))
    rows = [line.split() for line in _lines("/proc/net/unix") if "pyswarm" in line]
    return frozenset(row[-1] for row in rows if f"socket:[{row[6]}]" in held)


def _used_by_others() -> set[str]:
    """Return the cgroups that other runs' processes are in, and the devices that they have mounted."""
    _, others = _processes()
    one_per_namespace = dict(_of_each(others, lambda process: [(os.readlink(process / "ns/mnt"), int(process.name))]))
    devices = _of_each(one_per_namespace.values(), lambda p: [line.split()[0] for line in _lines(p / "mounts")])
    names = _of_each(others, cgroups_of)
    # A node has up to three sibling cgroups, and the first two may be empty.
    parents = {name.removesuffix(".daemons").removesuffix(".apart") for name in names}
    return devices | {parent + suffix for parent in parents for suffix in ("", ".apart", ".daemons")}


def _lines(path: str | Path) -> list[str]:
    return Path(path).read_text(errors="replace").splitlines()


def _output(*command: str) -> list[str]:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
