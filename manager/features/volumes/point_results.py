"""Record the copies and snapshots that a node has made for a restore point (pure)."""

from msgspec.structs import replace

from pyswarm.manager.core.volumes.cluster_state import cluster_of, with_cluster
from pyswarm.manager.core.volumes.copies import new_copy, with_copies
from pyswarm.manager.features.volumes.phases import enter, records_of
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import (
    CopyState,
    ManagedVolume,
    OperationPhase,
    OperationVolume,
    PointPurpose,
    VolumeOperation,
    VolumeSnapshot,
)


def after_point(snapshot: Snapshot, operation: VolumeOperation, *, now: float) -> Plan:
    """The guard of a conversion goes on until manager/features/restore_points ends it."""
    mark = operation.point
    assert mark is not None
    reason = f"restore point before release {mark.release}"

    records = []
    for part, record in records_of(snapshot, operation):
        if part.omission or part.new_name:
            continue
        if record.cluster is None:
            copy = new_copy(snapshot, part.new_copy_id, operation.source_node_id, CopyState.RETAINED, reason, now=now)
            records.append(with_copies(record, replace(copy, size_bytes=part.size_bytes, point=mark)))
        else:
            snap = VolumeSnapshot(part.new_copy_id, created_at=now, point=mark)
            records.append(with_cluster(record, snapshots=(*cluster_of(record).snapshots, snap)))

    if operation.guards_conversion:
        return enter(replace(operation, is_ready=True), OperationPhase.RUNNING, records, now=now)
    return enter(operation, OperationPhase.SUCCEEDED, records, now=now)


def with_expiring_conversion(operation: VolumeOperation, part: OperationVolume, record: ManagedVolume) -> ManagedVolume:
    """Nobody has asked to keep what a failed conversion has left, and each failed deploy would add a copy."""
    assert operation.point is not None
    mark = replace(operation.point, purpose=PointPurpose.CONVERTED.value)
    for copy in record.copies:
        if copy.id == part.old_copy_id:
            copy = replace(copy, reason=f"changed by the failed release {mark.release}")
            is_local = record.cluster is None
            copy = replace(copy, origin=None, point=mark) if is_local else replace(copy, expires_at=mark.expires_at)
            return with_copies(record, copy)
    return record
