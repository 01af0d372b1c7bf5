"""Discard the restore points that are old or surplus, or whose space is needed (pure)."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.releases.data_rollback import default_point
from pyswarm.manager.core.releases.restore_points import exceeds_disk_quota, is_short_of_space
from pyswarm.manager.core.volumes.cluster_state import is_healthy, without_snapshot
from pyswarm.manager.core.volumes.copies import with_copies
from pyswarm.manager.core.volumes.data_sources import is_unusable
from pyswarm.manager.features.volumes.operations import operation_on
from pyswarm.manager.store.changes import Change, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import CopyState, ManagedVolume, PointMark, PointPurpose, VolumeCopy, VolumeSnapshot

POINTS_KEPT: Final = 3
"""The newest of each volume. The first of the last day stays too, so that attempts at a fix do not displace it."""

_DAY_SECONDS: Final = 86_400.0
_RECORDS_PER_PLAN_MAX: Final = 100

_Part = VolumeCopy | VolumeSnapshot


def expire_points(snapshot: Snapshot, *, now: float) -> Plan:
    changes: list[Change] = []
    for volume in snapshot.all(ManagedVolume):
        parts: list[_Part] = [copy for copy in volume.copies if copy.point and copy.state is CopyState.RETAINED]
        parts += (snap for snap in (volume.cluster.snapshots if volume.cluster else ()) if snap.point)
        expired = [part for part in parts if _has_expired(snapshot, volume, part, parts, now)]
        if expired and _may_discard(snapshot, volume):
            changes.append(Update(_without(snapshot, volume, expired)))
    return Plan(tuple(changes[:_RECORDS_PER_PLAN_MAX]), why="restore points have expired")


def _has_expired(snapshot: Snapshot, volume: ManagedVolume, part: _Part, parts: Sequence[_Part], now: float) -> bool:
    mark = part.point
    assert mark is not None
    if mark.purpose == PointPurpose.CONVERSION:
        return True  # only its operation needs it
    if _is_awaited(snapshot, mark.stack, mark.id):
        return False

    alike = [other for other in parts if other.point and other.point.purpose == mark.purpose]
    first_of_day = next((other for other in alike if now - other.created_at < _DAY_SECONDS), None)
    is_surplus = part not in alike[-POINTS_KEPT:] and part is not first_of_day and not _is_default(snapshot, mark)
    return now >= mark.expires_at or is_surplus or _needs_space(snapshot, volume, part, mark.stack)


def _is_default(snapshot: Snapshot, mark: PointMark) -> bool:
    stack = snapshot.stack(mark.stack)
    point = default_point(snapshot, stack) if stack is not None else None
    return point is not None and point.id == mark.id


def _is_awaited(snapshot: Snapshot, name: str, point_id: str) -> bool:
    stack = snapshot.stack(name)
    rollouts = filter(None, (stack.rollout, stack.waiting) if stack else ())
    return any(rollout.data.restored is not None and rollout.data.restored.id == point_id for rollout in rollouts)


def _needs_space(snapshot: Snapshot, volume: ManagedVolume, part: _Part, stack: str) -> bool:
    if isinstance(part, VolumeCopy):
        return is_short_of_space(snapshot, part.node_id) or exceeds_disk_quota(snapshot, stack)
    assert volume.cluster is not None
    return "space" in volume.cluster.alerts or is_short_of_space(snapshot, volume.node_id)


def _may_discard(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    """An operation may be reading the point, and that of a lost volume may be the last of its data."""
    has_data = not is_unusable(snapshot, volume) if volume.cluster is None else is_healthy(snapshot, volume)
    return has_data and operation_on(snapshot, volume.name, volume.node_id) is None


def _without(snapshot: Snapshot, volume: ManagedVolume, parts: Sequence[_Part]) -> ManagedVolume:
    for part in parts:
        if isinstance(part, VolumeCopy):
            volume = with_copies(volume, replace(part, state=CopyState.DISCARDING))
        else:
            volume = without_snapshot(snapshot, volume, part)
    return volume
