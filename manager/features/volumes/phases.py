"""The writes that move a volume operation from one phase to the next (pure).

Each function returns one atomic plan for the operation and its volumes. transitions.py and results.py decide when.
docs/reference/volumes.md has a diagram of the phases.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.releases.conversions import stop_former_version
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.volumes.copies import new_copy, replacement_reason, with_copies, without_copy
from pyswarm.manager.core.volumes.relocation import relocate_volume
from pyswarm.manager.features.volumes.cluster.phases import after_commit, after_failure, with_devices_fixed
from pyswarm.manager.features.volumes.sets import relocated
from pyswarm.manager.store.changes import Change, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import (
    CopyState,
    JobRetry,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    OperationVolume,
    VolumeOperation,
)

FORMER_NODES_MAX: Final = 32


def enter(
    operation: VolumeOperation, phase: OperationPhase, volumes: Iterable[ManagedVolume] = (), *, now: float
) -> Plan:
    """Write the new phase together with the changed `volumes`."""
    changed = replace(operation, phase=phase, phase_since=now, retry=JobRetry())
    names = ", ".join(volume.name for volume in operation.volumes)
    why = f"{operation.kind.name.lower()} of volume {names}: {phase.name.lower()}"
    return Plan((Update(changed), *map(Update, volumes)), why=f"{why} ({operation.error})" if operation.error else why)


def commit(snapshot: Snapshot, operation: VolumeOperation, *, now: float) -> Plan:
    """Enter ACTIVATING. This write is the commit point: from now on, the new copies hold the volumes' live data."""
    operation = with_devices_fixed(snapshot, operation)
    records = []
    for volume, record in records_of(snapshot, operation):
        if record.cluster is not None:
            records.append(after_commit(snapshot, operation, volume, record, now=now))
            continue
        if operation.source_node_id != operation.destination_node_id:
            reason = replacement_reason(operation.kind, name_of_node(snapshot, operation.destination_node_id))
            old = new_copy(snapshot, volume.old_copy_id, operation.source_node_id, CopyState.RETIRING, reason, now=now)
            if snapshot.node(old.node_id) is None:
                old = replace(old, node_name=record.node_name)
            # If an earlier move left the volume sealed, that stays recorded, in case this operation is reverted.
            record = with_copies(record, old)
        records.append(_relocate(snapshot, record, operation.destination_node_id, now=now))
    return enter(operation, OperationPhase.ACTIVATING, records, now=now) + location_changes(snapshot, records)


def fail(
    snapshot: Snapshot,
    operation: VolumeOperation,
    error: str,
    remedy: str,
    *,
    now: float,
    changed: Iterable[ManagedVolume] = (),
) -> Plan:
    """Abandon the operation in any phase, and record the cleanup that its nodes must do.

    The cleanup is stored with the volumes, so that it outlives the operation if a node is down.
    `changed` are volume records that the caller has modified, to be included in the same write.
    """
    plan = abandon(snapshot, operation, error, remedy, now=now, changed=changed)
    if operation.guards_conversion and operation.kind is OperationKind.RESTORE:
        plan += stop_former_version(snapshot, operation, error)
    return plan


def abandon(
    snapshot: Snapshot,
    operation: VolumeOperation,
    error: str,
    remedy: str,
    *,
    now: float,
    changed: Iterable[ManagedVolume] = (),
) -> Plan:
    """Like `fail`, but an old version that waits for this restore may start without it."""
    operation = replace(operation, error=error, remedy=remedy)
    is_sealed = operation.kind is OperationKind.MOVE and operation.phase >= OperationPhase.SEALING
    changed_by_id = {record.id: record for record in changed}

    records = []
    for volume, stored in records_of(snapshot, operation):
        record = _failed_record(snapshot, operation, volume, changed_by_id.get(stored.id, stored), now=now)
        if is_sealed:
            record = replace(record, sealed_by=operation.id, unseal_retry=JobRetry())
        records.append(record)

    plan = enter(operation, OperationPhase.REVERTING if is_sealed else OperationPhase.FAILED, records, now=now)
    return plan + location_changes(snapshot, records)


def location_changes(snapshot: Snapshot, volumes: Iterable[ManagedVolume]) -> Plan:
    """Return the writes that must accompany these records, if they put `local` data on a node."""
    changes: list[Change] = []
    for volume in volumes:
        old = snapshot.find(ManagedVolume, volume.id) or ManagedVolume(volume.id)
        if volume.cluster is None and (old.node_id, old.relocated_at) != (volume.node_id, volume.relocated_at):
            changes += relocate_volume(
                snapshot,
                volume.name,
                source_id=old.node_id,
                destination_id=volume.node_id,
                destination_name=volume.node_name,
            )
    return Plan(tuple(changes))


def records_of(snapshot: Snapshot, operation: VolumeOperation) -> Iterator[tuple[OperationVolume, ManagedVolume]]:
    for volume in operation.volumes:
        if (record := snapshot.find(ManagedVolume, volume.volume_id)) is not None:
            yield volume, record


def is_restore_as_new(snapshot: Snapshot, operation: VolumeOperation) -> bool:
    """Return whether this is `restore --as NEW` of a `local` volume, whose record is the original's."""
    return any(volume.name != record.name for volume, record in records_of(snapshot, operation))


def _failed_record(
    snapshot: Snapshot, operation: VolumeOperation, volume: OperationVolume, record: ManagedVolume, *, now: float
) -> ManagedVolume:
    """Return a volume's record after a failure. `operation` has the error, and still the phase in which it failed."""
    message = f"{operation.error}\n{operation.remedy}".strip()
    if operation.kind is OperationKind.BACKUP:
        return replace(record, status=replace(record.status, attempted_at=now, error=message))
    if operation.kind is OperationKind.VERIFY:
        return replace(record, verified_at=now, verify_error=message)
    if record.cluster is not None:
        return after_failure(snapshot, operation, volume, record, now=now)
    if operation.phase is OperationPhase.ACTIVATING and not is_restore_as_new(snapshot, operation):
        return _undo_commit(snapshot, operation, volume, record, now=now)

    may_have_new_copy = (
        operation.point is not None
        or operation.kind is OperationKind.RESTORE
        or operation.phase is OperationPhase.COPYING
    )
    if not may_have_new_copy:
        return record
    node_id = operation.destination_node_id or operation.source_node_id
    partial = new_copy(snapshot, volume.new_copy_id, node_id, CopyState.DISCARDING, "incomplete", now=now)
    return with_copies(record, replace(partial, point=operation.point))


def _undo_commit(
    snapshot: Snapshot, operation: VolumeOperation, volume: OperationVolume, record: ManagedVolume, *, now: float
) -> ManagedVolume:
    """Revert to the source. No task has written to the new copy, but the destination may have activated it."""
    node_id = operation.destination_node_id
    if node_id == operation.source_node_id:
        # The volume has either the old or the restored data. The old data is never under the new copy's id, so that
        # can be discarded. The DISCARD job reports whether the other copy exists.
        return with_copies(
            record,
            new_copy(snapshot, volume.new_copy_id, node_id, CopyState.DISCARDING, "never activated", now=now),
            new_copy(snapshot, volume.old_copy_id, node_id, CopyState.RETAINED, "an interrupted restore", now=now),
        )
    # RETIRE does nothing if the copy was never activated, and drops the ids under which it finds no data.
    reason = f"an abandoned {operation.kind.name.lower()}"
    source_name = next((copy.node_name for copy in record.copies if copy.id == volume.old_copy_id), "")
    record = replace(without_copy(record, volume.old_copy_id), node_name=source_name)
    record = _relocate(snapshot, record, operation.source_node_id, now=now)
    copy_ids = (volume.new_copy_id, volume.displaced_copy_id)
    return with_copies(
        record, *[new_copy(snapshot, id, node_id, CopyState.RETIRING, reason, now=now) for id in copy_ids]
    )


def _relocate(snapshot: Snapshot, volume: ManagedVolume, node_id: str, *, now: float) -> ManagedVolume:
    volume = relocated(snapshot, volume, node_id, now=now)
    return replace(volume, former_node_ids=volume.former_node_ids[-FORMER_NODES_MAX:])
