"""Update a cluster volume's record when an operation is committed, succeeds or fails (pure).

../phases.py writes these records together with the operation.
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.volumes.cluster_state import (
    SCHEDULE_REASON,
    cluster_of,
    is_healthy,
    with_cluster,
    with_job,
    with_next_epoch,
    with_replicas,
    with_standby,
    without_expiry,
)
from pyswarm.manager.core.volumes.copies import new_copy, replacement_reason, with_copies, without_copy
from pyswarm.manager.features.volumes.cluster.builders import marked_for_removal
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import (
    CopyState,
    JobRetry,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    OperationVolume,
    PoolAction,
    VolumeOperation,
)

MOVED_COPY_SECONDS: Final = 24 * 3600.0


def after_commit(
    snapshot: Snapshot, operation: VolumeOperation, part: OperationVolume, volume: ManagedVolume, *, now: float
) -> ManagedVolume:
    node_id, is_move = operation.destination_node_id, operation.kind is OperationKind.MOVE
    node_name = name_of_node(snapshot, node_id)
    if part.old_copy_id:
        reason = replacement_reason(operation.kind, node_name)
        is_diverged = operation.kind is OperationKind.FAILOVER or not (is_move or is_healthy(snapshot, volume))
        old = replace(
            new_copy(snapshot, part.old_copy_id, volume.node_id, CopyState.RETIRING, reason, now=now),
            node_name=volume.node_name,
            is_diverged=is_diverged,
            expires_at=now + MOVED_COPY_SECONDS if is_move else 0.0,
        )
        volume = replace(with_copies(without_expiry(volume) if is_diverged else volume, old), relocated_at=now)
    else:
        volume = replace(with_cluster(volume, standby_since=cluster_of(volume).standby_since and now), policy_since=now)
    volume = with_cluster(with_next_epoch(volume, part.new_copy_id), is_missing=False, pool_error="")
    volume = with_cluster(volume, awaited_node_id="", awaits_reports=False)
    return replace(volume, node_id=node_id, node_name=node_name)


def after_activation(
    operation: VolumeOperation, part: OperationVolume, volume: ManagedVolume, *, replaced_bytes: int, now: float
) -> ManagedVolume:
    cluster, source_id = cluster_of(volume), operation.source_node_id
    for copy in volume.copies:
        if copy.id == part.old_copy_id and copy.node_id == volume.node_id:
            volume = with_copies(volume, replace(copy, state=CopyState.RETAINED, size_bytes=replaced_bytes))
    if cluster.standby_node_id == volume.node_id:
        volume = with_standby(volume, source_id if operation.kind is OperationKind.MOVE else "", now=now)
    if operation.kind in (OperationKind.RESTORE, OperationKind.FAILOVER) and cluster.epoch >= cluster.highest_epoch:
        volume = with_cluster(volume, conflict="")
    return with_replicas(volume, source_id)


def after_failure(
    snapshot: Snapshot, operation: VolumeOperation, part: OperationVolume, volume: ManagedVolume, *, now: float
) -> ManagedVolume:
    """Clean up after a failed operation. `operation.phase` is still the phase in which it failed."""
    node_id, is_move = operation.destination_node_id, operation.kind is OperationKind.MOVE
    if operation.kind is OperationKind.SNAPSHOT:
        if operation.reason == SCHEDULE_REASON:
            volume = with_cluster(volume, snapshot_error=operation.error)
        return with_job(volume, PoolAction.DISCARD, volume.node_id, part.new_copy_id)
    if part.source_volume_id and operation.phase is not OperationPhase.ACTIVATING:
        return marked_for_removal(with_replicas(volume, node_id))
    if operation.phase is OperationPhase.ACTIVATING:
        return with_replicas(_undo_commit(snapshot, operation, part, volume, now), node_id)
    if not is_move or operation.phase is OperationPhase.COPYING:
        partial = new_copy(snapshot, part.new_copy_id, node_id, CopyState.DISCARDING, "incomplete", now=now)
        volume = with_copies(volume, partial)
    if is_move and operation.phase >= OperationPhase.SEALING:
        volume = _reopen_source(operation, part, volume)
    return with_replicas(volume, node_id)


def _undo_commit(
    snapshot: Snapshot, operation: VolumeOperation, part: OperationVolume, volume: ManagedVolume, now: float
) -> ManagedVolume:
    """Revert to the old copy, with a new epoch, because the destination may already have activated the new copy."""
    if part.source_volume_id:
        return marked_for_removal(volume)
    reason = f"an abandoned {operation.kind.name.lower()}"
    abandoned = new_copy(snapshot, part.new_copy_id, volume.node_id, CopyState.RETIRING, reason, now=now)
    volume = with_copies(volume, abandoned)
    if not part.old_copy_id:
        # The volume is new again. It keeps its node, which may have the `local` data to convert.
        if snapshot.node(volume.node_id) is None and not part.is_conversion:
            volume = replace(volume, node_id="", node_name="")
        return with_cluster(volume, epoch=0, copy_id="")
    old = next(copy for copy in volume.copies if copy.id == part.old_copy_id)
    volume = replace(without_copy(volume, old.id), node_id=old.node_id, node_name=old.node_name, relocated_at=now)
    return _reopen_source(operation, part, volume)


def _reopen_source(operation: VolumeOperation, part: OperationVolume, volume: ManagedVolume) -> ManagedVolume:
    """Make the source node reactivate its copy. The new epoch makes that node refuse a SEAL job that arrives late."""
    return replace(with_next_epoch(volume, part.old_copy_id), sealed_by=operation.id, unseal_retry=JobRetry())
