"""Apply the success of a job on cluster volumes (pure). ../results.py checks reports and handles failures."""

from typing import Final

from msgspec.structs import replace

from pyswarm.manager.store.changes import Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.volumes.cluster.jobs import PoolJob
from pyswarm.manager.volumes.cluster.state import SCHEDULE_REASON, cluster_of, with_cluster
from pyswarm.manager.volumes.phases import enter, fail, records_of
from pyswarm.proto.model.volumes import JobRetry, OperationPhase, PoolAction, VolumeOperation, VolumeSnapshot

REBALANCE_PAUSE_SECONDS_MAX: Final = 30.0


def after_precopy(snapshot: Snapshot, operation: VolumeOperation, pause_seconds: float, *, now: float) -> Plan:
    operation = replace(operation, pause_seconds=pause_seconds)
    if operation.reason != "rebalance" or pause_seconds <= REBALANCE_PAUSE_SECONDS_MAX:
        return enter(operation, OperationPhase.STOPPING, now=now)
    error = (
        f"the tasks would pause for {pause_seconds:.0f} s, and a rebalance allows {REBALANCE_PAUSE_SECONDS_MAX:.0f} s"
    )
    remedy = f"Rebalance when they write less, or run `pyswarm volume move {operation.volumes[0].name}`."
    return fail(snapshot, operation, error, remedy, now=now)


def after_comparison(snapshot: Snapshot, operation: VolumeOperation, *, now: float) -> Plan:
    if operation.target:
        return enter(operation, OperationPhase.RUNNING, now=now)
    records = [replace(record, verified_at=now, verify_error="") for _, record in records_of(snapshot, operation)]
    return enter(operation, OperationPhase.SUCCEEDED, records, now=now)


def after_snapshot(snapshot: Snapshot, operation: VolumeOperation, *, now: float) -> Plan:
    records = []
    for part, record in records_of(snapshot, operation):
        taken = VolumeSnapshot(part.new_copy_id, operation.label, now, operation.reason == SCHEDULE_REASON)
        record = with_cluster(record, snapshot_error="") if taken.is_scheduled else record
        records.append(with_cluster(record, snapshots=(*cluster_of(record).snapshots, taken)))
    return enter(operation, OperationPhase.SUCCEEDED, records, now=now)


def after_pool_job(job: PoolJob, retry: JobRetry | None) -> Plan:
    """`retry` is None after a success."""
    volume, cluster = job.volume, cluster_of(job.volume)
    jobs = tuple(each for each in cluster.pending_jobs if each != job.pending)
    why = f"volume job {job.id}: {'done' if retry is None else retry.error}"
    if retry is not None:
        jobs += (replace(job.pending, retry=retry),)
    elif cluster.is_removing and not jobs:
        return Plan((Delete("volume", volume.id, volume.version),), why=why)
    elif job.pending.action is PoolAction.DROP_REPLICA:
        others = tuple(id for id in cluster.replica_node_ids if id != job.pending.node_id)
        volume = with_cluster(volume, replica_node_ids=others)
    return Plan((Update(with_cluster(volume, pending_jobs=jobs)),), why=why)
