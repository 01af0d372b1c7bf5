"""cgroup delegation: on a systemd host, create containers' cgroups inside a subtree that systemd has delegated.

systemd requires a single writer per cgroup, and reserves the level directly below the root for itself (see its
CGROUP_DELEGATION.md). The unit `pyswarm-cgroup.service` obtains a delegated cgroup that outlives the daemons, as
containers do, and writes its path to a file.
"""

from dataclasses import dataclass
from pathlib import Path

from pyswarm.agent_runtime.kernel.cgroups.layout import Layout
from pyswarm.common.node_config.parse import DEFAULT_SETTINGS


@dataclass(frozen=True)
class CgroupParent:
    """Where containers' cgroups are created. `delegated_root` is the prefix of `parent` that systemd has delegated;
    nothing above it may be written.
    """

    parent: str
    delegated_root: str = ""


def find_parent(configured: str, layout: Layout, delegation_file: Path) -> CgroupParent:
    """Return the parent cgroup of this node's containers. `delegation_file` is written by the unit, if it runs."""
    delegated = _delegated_cgroup(delegation_file.read_text()) if delegation_file.exists() else ""
    if layout.unified and not (layout.unified / delegated).is_dir():
        delegated = ""
    existing = [top / configured for top in layout.hierarchies if (top / configured).is_dir()]
    occupied = any(entry.is_dir() for directory in existing for entry in directory.iterdir())
    return choose_parent(configured, delegated, is_occupied=occupied)


def choose_parent(configured: str, delegated: str, *, is_occupied: bool) -> CgroupParent:
    """Choose the parent cgroup, which all containers share (pure). While containers that predate the systemd unit still
    exist, new containers use their parent. An explicitly configured parent is always used.
    """
    if not delegated or is_occupied or configured != DEFAULT_SETTINGS.cgroup_parent:
        return CgroupParent(configured)
    return CgroupParent(f"{delegated}/{configured}", delegated)


def _delegated_cgroup(text: str) -> str:
    """Return the relative path of the v2 cgroup, or of systemd's v1 cgroup, from a copy of /proc/self/cgroup."""
    for line in text.splitlines():
        _, kind, path = line.split(":", 2)
        if kind in ("", "name=systemd"):
            return path.strip("/")
    return ""
