"""A container's view of its v1 cgroups: read-only below /sys/fs/cgroup, as in Docker.

Programs size themselves by these files. Some, such as Java, ignore them unless memory, cpu, cpuacct and cpuset are all
mounted, each showing the program's cgroup. Ordinary containers have no cpuset of their own: they all share their
parent's, which has every CPU.

Nothing can be created in sysfs's fs/cgroup, so a directory that holds the mount points is mounted there first.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from pyswarm.agent_runtime.kernel.cgroups.layout import Layout

_VISIBLE_CONTROLLERS = ("memory", "cpu", "cpuacct", "pids")


@dataclass(frozen=True)
class CgroupView:
    """`mount_points` is the directory that holds the mount points. `directories` maps a mount point's name to the
    parent of the per-container cgroups, and `shared` maps it to a cgroup that all containers share.
    """

    mount_points: Path
    directories: Mapping[str, Path]
    shared: Mapping[str, Path]

    def source(self, name: str, container_id: str) -> str:
        """Return the directory that a container sees at the mount point `name`; "" is the directory of mount points."""
        if not name:
            return str(self.mount_points)
        return str(self.shared[name]) if name in self.shared else f"{self.directories[name]}/{container_id}"


def make_view(layout: Layout, parent: str, mount_points: Path) -> CgroupView | None:
    """Create the directory of mount points; return None on a host with only cgroup v2."""
    if not layout.v1:
        return None
    roots = {name: root for name, root in layout.v1.items() if name in _VISIBLE_CONTROLLERS}
    shared = {} if layout.cpuset is None else {layout.cpuset.name: layout.cpuset / parent}
    if layout.unified is not None and len(roots) < len(_VISIBLE_CONTROLLERS):
        roots["unified"] = layout.unified  # it has the limits of the controllers that v1 lacks
    directories = {root.name: root / parent for root in roots.values()}
    for name in (*directories, *shared):
        (mount_points / name).mkdir(parents=True, exist_ok=True)
    for controller, root in roots.items():
        if controller != root.name and not (mount_points / controller).is_symlink():
            (mount_points / controller).symlink_to(root.name)  # cpu -> cpu,cpuacct
    return CgroupView(mount_points, directories, shared)


def inherit_cpus(directory: Path) -> None:
    """Give a new v1 cpuset its parent's CPUs and memory nodes; no process can join an empty one."""
    for name in ("cpuset.cpus", "cpuset.mems"):
        if not (directory / name).read_text().strip():
            (directory / name).write_text((directory.parent / name).read_text().strip())
