"""Edit the list of copies in a volume's record (pure)."""

from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.store.changes import Change, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.reasons import ReasonCode, StateReason, Why, known_reason, structured
from pyswarm.proto.model.volumes import (
    BackupPolicy,
    CopyState,
    ManagedVolume,
    OperationKind,
    PointPurpose,
    VolumeCopy,
    VolumeOperation,
    VolumeSnapshot,
)

_REPLACED_BY: Final = {
    OperationKind.MOVE: ReasonCode.MOVED,
    OperationKind.RESTORE: ReasonCode.RESTORED,
    OperationKind.FAILOVER: ReasonCode.FAILED_OVER,
}


def new_copy(snapshot: Snapshot, id: str, node_id: str, state: CopyState, why: Why, *, now: float) -> VolumeCopy:
    name = name_of_node(snapshot, node_id)
    return VolumeCopy(id, node_id, name, state, created_at=now, reason=str(why), origin=structured(why))


def replacement_reason(kind: OperationKind, destination_name: str) -> StateReason:
    return _REPLACED_BY[kind].of(node=destination_name)


def is_replaced_data(copy: VolumeCopy) -> bool:
    """Whether the copy held the volume's live data until its `created_at`. Other copies have an unknown age."""
    return known_reason(copy.origin).code in _REPLACED_BY.values()


def was_set_aside(copy: VolumeCopy) -> bool:
    """Whether a restore has replaced this data, such as that of a rollback."""
    return known_reason(copy.origin).code in (ReasonCode.REPLACED_IN_PLACE, ReasonCode.RESTORED)


def revertible_ids(volume: ManagedVolume) -> list[str]:
    """Return the ids of the restore points that a rollback with data uses, and of the copies that it leaves."""
    parts: list[VolumeCopy | VolumeSnapshot] = [*volume.copies, *(volume.cluster.snapshots if volume.cluster else ())]
    points = [part.id for part in parts if part.point is not None and part.point.purpose == PointPurpose.RELEASE]
    return [*points, *(copy.id for copy in volume.copies if was_set_aside(copy))]


def was_left_by_move(copy: VolumeCopy) -> bool:
    return known_reason(copy.origin).code == ReasonCode.MOVED


def find_point(snapshot: Snapshot, name: str, copy_id: str) -> tuple[ManagedVolume | None, str]:
    """Return the record that can be restored from a restore point's copy or snapshot, and the node that has that."""
    for volume in snapshot.found_by(ManagedVolume, "volume", name):
        if volume.cluster is not None and any(snap.id == copy_id for snap in volume.cluster.snapshots):
            return volume, volume.node_id
        for copy in volume.copies if volume.cluster is None else ():
            if copy.id == copy_id and copy.state is CopyState.RETAINED:
                return volume, copy.node_id
    return None, ""


def without_points(volume: ManagedVolume) -> ManagedVolume:
    """Have the copies that restore points have made of a `local` volume discarded."""
    return with_copies(volume, *(replace(copy, state=CopyState.DISCARDING) for copy in volume.copies if copy.point))


def with_copies(volume: ManagedVolume, *copies: VolumeCopy) -> ManagedVolume:
    """Add the copies, or replace those that have their ids."""
    by_id = {copy.id: copy for copy in (*volume.copies, *copies) if copy.id}
    return replace(volume, copies=tuple(by_id.values()))


def without_copy(volume: ManagedVolume, copy_id: str) -> ManagedVolume:
    return replace(volume, copies=tuple(copy for copy in volume.copies if copy.id != copy_id))


def is_only_for_cleanup(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    """Whether a record only lists copies to discard on its own node, as after a failed restore into a new volume.

    Such a record is no evidence that the volume exists.
    """
    operations = snapshot.found_by(VolumeOperation, "volume", volume.name)
    return (
        {(copy.state, copy.node_id) for copy in volume.copies} == {(CopyState.DISCARDING, volume.node_id)}
        and replace(volume, copies=()) == blank_record(volume)
        and not any(part.volume_id == volume.id for operation in operations for part in operation.volumes)
    )


def blank_record(volume: ManagedVolume) -> ManagedVolume:
    """Return the record with only its identity."""
    return ManagedVolume(
        volume.id, volume.version, volume.created_at, volume.updated_at, volume.name, volume.node_id, volume.node_name
    )


def write_after_cleanup(snapshot: Snapshot, volume: ManagedVolume) -> Change:
    """Delete the record if it remained only for this cleanup."""
    stored = snapshot.find(ManagedVolume, volume.id)
    if not volume.copies and stored is not None and is_only_for_cleanup(snapshot, stored):
        return Delete("volume", volume.id, volume.version)
    return Update(volume)


def only_copies(record: ManagedVolume) -> ManagedVolume:
    """Return the record of a removed volume that still has retained copies."""
    record = without_points(record)
    return replace(record, former_node_ids=(), relocated_at=0.0, policy=BackupPolicy(), policy_since=0.0)
