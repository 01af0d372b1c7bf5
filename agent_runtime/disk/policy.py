"""Decide what a node removes from its disk: images, build cache and kept files, weighed together (pure).

Logs, volumes and retained copies of volumes are the only copy of their data. They count towards the disk's usage, so
other things make way for them, and are never removed here; the log archive has a policy of its own. `collector.py`
takes the snapshot and carries out the plan.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct

from pyswarm.common.node.probes.resource_pressure import RESERVE_CLEAR_FACTOR, build_floor_bytes, reserve_bytes
from pyswarm.common.rules.image_retention import ASSIGNMENT_SECONDS
from pyswarm.common.rules.storage.kept_files import RETENTION_DAYS

DEFAULT_MARK_PERCENT: Final = 85
SLACK_PERCENT: Final = 5
"""Usage is reduced to this many points below the mark, so that not every pull evicts something."""

_HOUR: Final = 3600.0
_DAY: Final = 24 * _HOUR


class Kind(IntEnum):
    """In order of removal."""

    CLUSTER_COPY = 0
    """An image that the cluster built or loaded. It was replaced, or other nodes are its holders."""
    BUILD_CACHE = 1
    """A step, a context, a download or a cache mount."""
    TASK_COPY = 2
    """A registry's image that was fetched for a task. It goes without the registry's confirmation only for space."""
    PULLED_IMAGE = 3
    """Any other image. Its registry must confirm that it has the image just before the removal."""
    SPARE_KEPT_FILES = 4
    """What a crash loop left between a mount's newest set of kept files and that of its longest run."""
    KEPT_FILES = 5


IMAGE_KINDS: Final = frozenset({Kind.CLUSTER_COPY, Kind.TASK_COPY, Kind.PULLED_IMAGE})


class Pressure(IntEnum):
    NONE = 0
    ABOVE_MARK = 1
    NEAR_RESERVE = 2


class _Rule(NamedTuple):
    """For how many seconds an item must have been unused before it is removed, indexed by `Pressure`."""

    always: float
    above_mark: float
    near_reserve: float


_RULES: Final = {
    Kind.CLUSTER_COPY: _Rule(_DAY, _HOUR, ASSIGNMENT_SECONDS),
    Kind.BUILD_CACHE: _Rule(7 * _DAY, _HOUR, -inf),
    Kind.TASK_COPY: _Rule(30 * _DAY, _HOUR, ASSIGNMENT_SECONDS),
    Kind.PULLED_IMAGE: _Rule(inf, _HOUR, _HOUR),
    Kind.SPARE_KEPT_FILES: _Rule(RETENTION_DAYS * _DAY, inf, inf),
    Kind.KEPT_FILES: _Rule(RETENTION_DAYS * _DAY, inf, inf),
}


class Item(Struct, frozen=True):
    """Something on the disk. Its `parts` are layers or directories, which are freed with the last item that has them.

    An item with a `keep_reason` is never removed. Within a kind, the lowest `rank` goes first, and then the oldest.
    """

    kind: Kind
    id: str
    parts: tuple[str, ...]
    used_at: float = 0.0
    keep_reason: str = ""
    rank: int = 0


class DiskUsage(Struct, frozen=True):
    """Usage of a file system, as `df` counts it: blocks reserved for root are neither used nor free."""

    used_bytes: int
    free_bytes: int

    @property
    def total_bytes(self) -> int:
        return self.used_bytes + self.free_bytes

    def above(self, percent: int) -> int:
        """Return by how many bytes usage exceeds `percent` of the total."""
        return max(0, self.used_bytes - self.total_bytes * percent // 100)


class DiskSnapshot(Struct, frozen=True, kw_only=True):
    """A `mark_percent` of 0 means that images are removed only on request."""

    items: Sequence[Item]
    part_bytes: Mapping[str, int]
    disk: DiskUsage
    mark_percent: int
    now: float


class Removal(Struct, frozen=True):
    """`freed_bytes` is what the removal frees once those before it are done."""

    item: Item
    freed_bytes: int


def pressure_of(disk: DiskUsage, mark_percent: int) -> Pressure:
    if disk.free_bytes < reserve_bytes(disk.total_bytes) * RESERVE_CLEAR_FACTOR:
        return Pressure.NEAR_RESERVE
    return Pressure.ABOVE_MARK if disk.above(mark_percent or DEFAULT_MARK_PERCENT) else Pressure.NONE


def plan_removals(snapshot: DiskSnapshot, pressure: Pressure, *, everything: bool = False) -> list[Removal]:
    """Return what to remove, in order: what has expired, and under pressure enough to relieve it.

    With `everything`, the plan does not stop when there is enough space.
    """
    disk = snapshot.disk
    items = sorted(snapshot.items, key=lambda item: (item.kind, item.rank, item.used_at, -len(item.parts), item.id))
    users = Counter(part for item in items for part in item.parts)
    removals: dict[Item, int] = {}

    def remove(candidates: Iterable[Item], wanted_bytes: float) -> None:
        wanted_bytes -= sum(removals.values())
        for item in candidates:
            if wanted_bytes > 0 and item not in removals:
                users.subtract(item.parts)
                removals[item] = sum(snapshot.part_bytes.get(part, 0) for part in item.parts if not users[part])
                wanted_bytes -= removals[item]

    remove(_removable(items, snapshot, Pressure.NONE), inf)
    if pressure:
        remove(_removable(items, snapshot, pressure), inf if everything else _excess_bytes(disk, snapshot.mark_percent))
        spare_sets = (item for item in items if item.kind is Kind.SPARE_KEPT_FILES)
        remove(spare_sets, build_floor_bytes(disk.total_bytes) - disk.free_bytes)
    return [Removal(item, freed_bytes) for item, freed_bytes in removals.items()]


def keep_reason(item: Item, snapshot: DiskSnapshot, pressure: Pressure) -> str:
    """Return why an item must stay under this pressure, or "" if it may be removed."""
    if item.keep_reason:
        return item.keep_reason
    if item.kind in IMAGE_KINDS and not snapshot.mark_percent:
        return "nothing is removed here"
    unused_seconds = _RULES[item.kind][pressure]
    if snapshot.now - item.used_at < unused_seconds:
        return f"used within the last {'minute' if unused_seconds < _HOUR else 'hour'}"
    return ""


def _removable(items: Sequence[Item], snapshot: DiskSnapshot, pressure: Pressure) -> list[Item]:
    """Return the items that may go, without those whose parts all stay anyway.

    Only items that must stay protect a part, so an old image and the cache steps that built it go together. An expired
    image goes even if that frees no layer, or its records would accumulate.
    """
    candidates, retained = [], set[str]()
    for item in items:
        if keep_reason(item, snapshot, pressure):
            retained.update(item.parts)
        else:
            candidates.append(item)
    return [
        item
        for item in candidates
        if not retained.issuperset(item.parts) or (not pressure and item.kind in IMAGE_KINDS)
    ]


def _excess_bytes(disk: DiskUsage, mark_percent: int) -> int:
    above_mark = disk.above(max(0, (mark_percent or DEFAULT_MARK_PERCENT) - SLACK_PERCENT))
    return max(above_mark, 2 * reserve_bytes(disk.total_bytes) - disk.free_bytes)
