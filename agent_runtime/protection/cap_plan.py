"""Split one total limit (the cap) among several cgroups. Pure.

Most nodes have a single cgroup for all containers, whose limit is the cap. Containers with devices, privileges or a
cgroup parent of their own have no common ancestor with it, so each such cgroup gets the part of the cap that the others
do not use.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

UNLIMITED: Final = 1 << 62


@dataclass(frozen=True, kw_only=True)
class CgroupUsage:
    used: int
    """Processes, or bytes that the kernel cannot reclaim."""
    limit: int = UNLIMITED
    ceiling: int = UNLIMITED
    """A limit set by the user or an administrator, which is never exceeded."""


def plan_limits(cap: int, cgroups: Sequence[CgroupUsage]) -> list[int]:
    """Return each cgroup's limit. No limit is lowered to the current usage or below, which would kill processes."""
    total_used = sum(cgroup.used for cgroup in cgroups)
    return [_limit(cap, cgroup, used_by_others=total_used - cgroup.used) for cgroup in cgroups]


def _limit(cap: int, cgroup: CgroupUsage, *, used_by_others: int) -> int:
    headroom = cap // 32
    target = min(cgroup.ceiling, cap - used_by_others)
    if target >= min(cgroup.limit, cgroup.used + headroom):
        return target
    if cgroup.limit > cap and cgroup.used > headroom:
        # These containers started before the cap existed. It is applied once their usage is below it.
        return cgroup.limit
    return min(cgroup.limit, cgroup.used + headroom)
