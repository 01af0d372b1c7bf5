"""End the volume operations that a restored cluster state contains (pure).

The backup is older than what the surviving nodes have on disk, so an operation may have gone further than it shows.
The recorded cleanup jobs are still safe to run: a node retires data under a given copy id only once, and a discarded id
is never reused.
"""

from msgspec.structs import replace

from pyswarm.manager.core.volumes.cluster_state import (
    cluster_of,
    current_operation,
    is_cluster_operation,
    with_cluster,
    with_device,
    with_replicas,
    without_expiry,
)
from pyswarm.manager.features.volumes.phases import enter, fail, records_of
from pyswarm.manager.features.volumes.transitions import unfinished_operations
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import ManagedVolume, OperationKind, OperationPhase

_ERROR = "the cluster was restored from a backup that was taken during this operation"
_REMEDY = "Check where the volume's data is with `pyswarm volume ls --nodes` before its services run."


def end_after_cluster_restore(snapshot: Snapshot, *, now: float) -> Plan:
    """Fail the operations that were not committed, which unseals their volumes and discards their partial copies.

    A committed operation continues. Its record already names the destination, where a task would start with an empty
    volume if the copy were not activated.
    """
    plan = Plan(
        tuple(Update(new) for vol in snapshot.all(ManagedVolume) if (new := _cancel_deletions(snapshot, vol)) != vol)
    )
    if snapshot.cluster is not None:
        plan += Plan((Update(replace(snapshot.cluster, restored_at=now)),))
    for operation in unfinished_operations(snapshot):
        if operation.phase in (OperationPhase.ACTIVATING, OperationPhase.REVERTING):
            continue
        if is_cluster_operation(snapshot, operation):
            # Its new copy may have become the volume since. cluster/reconcile.py learns that from the nodes' reports.
            plan += enter(replace(operation, error=_ERROR, remedy=_REMEDY), OperationPhase.FAILED, now=now)
            continue
        has_earlier_seal = any(record.sealed_by for _, record in records_of(snapshot, operation))
        if operation.kind is OperationKind.MOVE and not has_earlier_seal:
            # The nodes may have sealed and copied since the backup. Undoing what they never did is harmless.
            plan += fail(snapshot, replace(operation, phase=OperationPhase.COPYING), _ERROR, _REMEDY, now=now)
        else:
            plan += fail(snapshot, operation, _ERROR, _REMEDY, now=now)
    return plan


def _cancel_deletions(snapshot: Snapshot, volume: ManagedVolume) -> ManagedVolume:
    """Withdraw a cluster volume's automatic deletions, which were decided on facts that may no longer hold."""
    if volume.cluster is None or volume.cluster.is_removing:
        return volume
    if volume.cluster.device is not None:
        volume = with_device(volume, is_in_sync=False, is_unconfirmed=True)
    operation = current_operation(snapshot, volume)
    if operation is not None and operation.volumes[0].source_volume_id and not cluster_of(volume).epoch:
        volume = with_cluster(volume, conflict="the cluster was restored before this volume had its data")
    return with_replicas(without_expiry(volume), "" if operation is None else operation.destination_node_id)
