"""Apply the result of a volume job (pure).

A result counts only if its job is assigned to the reporting node now, so late and repeated reports change nothing.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.api.explain.events import BACKUPS_MAX
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.volumes.cluster_state import SCHEDULE_REASON, cluster_of, with_cluster
from pyswarm.manager.core.volumes.copies import new_copy, with_copies, without_copy, write_after_cleanup
from pyswarm.manager.features.volumes.cluster.jobs import PoolJob
from pyswarm.manager.features.volumes.cluster.phases import after_activation
from pyswarm.manager.features.volumes.jobs import (
    CleanupJob,
    OperationJob,
    assigned_jobs,
    copy_to_confirm,
    replaced_copy_id,
)
from pyswarm.manager.features.volumes.operations import backup_mismatch, operation_volume
from pyswarm.manager.features.volumes.phases import (
    commit,
    enter,
    fail,
    is_restore_as_new,
    location_changes,
    records_of,
)
from pyswarm.manager.features.volumes.point_results import after_point, with_expiring_conversion
from pyswarm.manager.features.volumes.sets import relocated
from pyswarm.manager.features.volumes.transitions import RETRY_SECONDS_MAX, destination_conflict
from pyswarm.manager.store.changes import Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.reasons import ReasonCode, Why
from pyswarm.proto.model.volumes import (
    Backup,
    BackupPolicy,
    BackupStatus,
    CopyState,
    JobRetry,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    PoolAction,
    VolumeOperation,
    VolumeSnapshot,
)
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

_OLDEST_BACKUPS_KEPT: Final = 100

TEXT_LENGTH_MAX: Final = 2000
_ID_LENGTH_MAX: Final = 64
_OMISSION_LENGTH_MAX: Final = 300

_ACTIONS_WITHOUT_RESULTS: Final = (pb.VolumeJob.SEAL, pb.VolumeJob.PRECOPY, pb.VolumeJob.COMPARE)

_VolumeResults = dict[str, pb.JobVolumeResult]

REBALANCE_PAUSE_SECONDS_MAX: Final = 30.0


def apply_result(snapshot: Snapshot, node_id: str, result: pb.VolumeJobResult, *, now: float) -> Plan:
    job = next((job for job in assigned_jobs(snapshot, node_id) if job.id == result.job_id), None)
    if job is None:
        return Plan()

    error = result.error[:TEXT_LENGTH_MAX]
    if isinstance(job, PoolJob):
        return after_pool_job(job, _after_failure(job.pending.retry, error, now) if error else None)
    if isinstance(job, CleanupJob):
        volume = _after_cleanup(job, result, error, now)
        return Plan((write_after_cleanup(snapshot, volume),), why=f"volume job {job.id}: {error or 'done'}")

    if error and (plan := _without_default_backups(snapshot, job.operation, result, now)).changes:
        return plan
    if error:
        return _after_error(snapshot, job, node_id, error=error, remedy=result.remedy[:TEXT_LENGTH_MAX], now=now)
    if job.action == pb.VolumeJob.SERVE:
        return Plan()  # the peer's result decides
    if result.is_unchanged and job.operation.guards_conversion:
        return enter(job.operation, OperationPhase.SUCCEEDED, now=now)
    covers_volumes = [vol.name for vol in result.volumes] == [vol.name for vol in job.operation.volumes]
    if not covers_volumes and job.action not in _ACTIONS_WITHOUT_RESULTS:
        error = "its report does not cover the job's volumes"
        return _after_error(snapshot, job, node_id, error=error, remedy="Check the logs of that node's agent.", now=now)
    return _after_success(snapshot, job, result, now)


def _without_default_backups(
    snapshot: Snapshot, operation: VolumeOperation, result: pb.VolumeJobResult, now: float
) -> Plan:
    """Stop the backups that nobody asked for, of volumes that are no directories. The rest of the set stays due."""
    records = [record for part, record in records_of(snapshot, operation) if part.name in result.mounted_volumes]
    turned_off = [replace(record, policy=BackupPolicy(is_off=True)) for record in records if record.policy.is_default]
    if operation.kind is not OperationKind.BACKUP or not turned_off:
        return Plan()
    failed = replace(operation, error=result.error[:TEXT_LENGTH_MAX], remedy=result.remedy[:TEXT_LENGTH_MAX])
    return enter(failed, OperationPhase.FAILED, turned_off, now=now)


def _after_error(snapshot: Snapshot, job: OperationJob, node_id: str, *, error: str, remedy: str, now: float) -> Plan:
    """Fail the operation. Only an activation is retried, because it follows the commit."""
    operation = job.operation
    error = f"node {name_of_node(snapshot, node_id)}: {error}"
    if job.action == pb.VolumeJob.ACTIVATE:
        retrying = replace(operation, retry=_after_failure(operation.retry, error, now), error=error, remedy=remedy)
        return Plan((Update(retrying),), why=f"volume job {job.id}: {error}")

    if job.action == pb.VolumeJob.CREATE and not operation.is_conversion:
        # The node's next pool report shows whether the cause is an earlier volume of that name.
        records = [with_cluster(record, awaited_node_id=node_id) for _, record in records_of(snapshot, operation)]
        return fail(snapshot, operation, error, remedy, now=now, changed=records)
    return fail(snapshot, operation, error, remedy, now=now)


def _after_cleanup(job: CleanupJob, result: pb.VolumeJobResult, error: str, now: float) -> ManagedVolume:
    volume, copy = job.volume, job.copy
    if copy is None:
        if error:
            return replace(volume, unseal_retry=_after_failure(volume.unseal_retry, error, now))
        return replace(volume, sealed_by="", unseal_retry=JobRetry())
    if error:
        return with_copies(volume, replace(copy, retry=_after_failure(copy.retry, error, now)))

    report = result.volumes[0] if result.volumes else None
    retained = copy_to_confirm(job)
    if report is not None and retained is not None:
        if report.has_replaced:
            volume = with_copies(volume, replace(retained, size_bytes=report.replaced_size_bytes))
        else:
            volume = without_copy(volume, retained.id)

    found_no_data = report is not None and not report.has_replaced
    if job.action == pb.VolumeJob.DISCARD or found_no_data:
        return without_copy(volume, copy.id)
    size_bytes = max((vol.replaced_size_bytes or vol.size_bytes for vol in result.volumes), default=0)
    return with_copies(volume, replace(copy, state=CopyState.RETAINED, size_bytes=size_bytes, retry=JobRetry()))


def _after_failure(retry: JobRetry, error: str, now: float) -> JobRetry:
    delay_seconds = min(2.0 ** min(retry.attempt, 16), RETRY_SECONDS_MAX)
    return JobRetry(attempt=retry.attempt + 1, not_before=now + delay_seconds, error=error)


def _after_success(snapshot: Snapshot, job: OperationJob, result: pb.VolumeJobResult, now: float) -> Plan:
    """Take the operation to the phase that follows this job."""
    operation = job.operation
    match job.action:  # the jobs that report nothing about their volumes
        case pb.VolumeJob.SEAL if operation.is_switchover:
            return _commit_unless_refused(snapshot, operation, now)  # the standby has the data, so nothing is copied
        case pb.VolumeJob.SEAL:
            return enter(operation, OperationPhase.COPYING, now=now)
        case pb.VolumeJob.PRECOPY:
            return after_precopy(snapshot, operation, result.pause_seconds, now=now)
        case pb.VolumeJob.COMPARE:
            return after_comparison(snapshot, operation, now=now)

    results = {vol.name: vol for vol in result.volumes}
    operation = _with_results(operation, results, result.pause_seconds)
    match job.action:
        case pb.VolumeJob.ACTIVATE:
            return _after_activation(snapshot, operation, results, now)
        case pb.VolumeJob.POINT:
            return after_point(snapshot, operation, now=now)
        case pb.VolumeJob.SNAPSHOT:
            return after_snapshot(snapshot, operation, now=now)
        case pb.VolumeJob.RECEIVE | pb.VolumeJob.CREATE if operation.kind is not OperationKind.RESTORE:
            return _commit_unless_refused(snapshot, operation, now)

    records = _with_backup_lists(snapshot, operation, results, now)
    if operation.phase is OperationPhase.RUNNING:  # a backup or a verification
        return enter(operation, OperationPhase.SUCCEEDED, records, now=now)
    return _after_fetch(snapshot, operation, records, now)


def _with_results(operation: VolumeOperation, results: _VolumeResults, pause_seconds: float) -> VolumeOperation:
    """Store the reported sizes and backup ids, and clear the error of an earlier attempt."""
    volumes = tuple(
        replace(
            volume,
            size_bytes=results[volume.name].size_bytes or volume.size_bytes,
            backup_id=results[volume.name].backup_id[:_ID_LENGTH_MAX] or volume.backup_id,
            omission=results[volume.name].omission[:_OMISSION_LENGTH_MAX] if operation.takes_point else "",
        )
        for volume in operation.volumes
    )
    return replace(operation, volumes=volumes, pause_seconds=pause_seconds, error="", remedy="")


def _after_fetch(snapshot: Snapshot, operation: VolumeOperation, records: Sequence[ManagedVolume], now: float) -> Plan:
    """Continue a restore or a failover whose new copies are complete. `records` have the updated lists of backups."""
    if len(records) > 1:
        # The node may have chosen later backups than those that the request was checked against.
        backup_ids = [volume.backup_id for volume in operation.volumes]
        if mismatch := backup_mismatch(records, backup_ids):
            return fail(snapshot, operation, *mismatch, now=now, changed=records)

    if operation.point is not None:  # manager/features/restore_points lets it go on
        return enter(replace(operation, is_ready=True), OperationPhase.FETCHING, records, now=now)
    if is_restore_as_new(snapshot, operation):
        return enter(operation, OperationPhase.ACTIVATING, records, now=now)  # it replaces nothing, so no task stops
    return enter(operation, OperationPhase.STOPPING, records, now=now)


def _commit_unless_refused(snapshot: Snapshot, operation: VolumeOperation, now: float) -> Plan:
    if conflict := destination_conflict(snapshot, operation):
        return fail(snapshot, operation, *conflict, now=now)
    return commit(snapshot, operation, now=now)


def _with_backup_lists(
    snapshot: Snapshot, operation: VolumeOperation, results: _VolumeResults, now: float
) -> list[ManagedVolume]:
    """Return the updated records of the volumes whose own repository the job has listed."""
    if not operation.target:
        return []
    return [
        _after_repository_job(operation, record, results[volume.name], now)
        for volume, record in records_of(snapshot, operation)
        if volume.repository in ("", operation_volume(record).repository)
    ]


def _after_repository_job(
    operation: VolumeOperation, volume: ManagedVolume, result: pb.JobVolumeResult, now: float
) -> ManagedVolume:
    """Replace the list of this target's backups. Fields that the node's listing lacks keep their stored values."""
    stored_by_id = {backup.id: backup for backup in volume.backups if backup.target == operation.target}
    if operation.kind is OperationKind.BACKUP:
        stored_by_id[result.backup_id] = Backup(
            size_bytes=result.size_bytes, pause_seconds=operation.pause_seconds, operation_id=operation.id
        )
        # A backup to another target must not hide that the scheduled ones are failing or overdue.
        if volume.policy.target in ("", operation.target):
            volume = replace(volume, status=BackupStatus(attempted_at=now, succeeded_at=now))
    elif operation.kind is OperationKind.VERIFY:
        volume = replace(volume, verified_at=now, verify_error="")

    backups = [backup for backup in volume.backups if backup.target != operation.target]
    for message in result.backups:
        backup = from_message(message, Backup)
        stored = stored_by_id.get(backup.id, backup)
        is_protected = backup.is_protected if result.reports_protection else stored.is_protected
        backups.append(
            replace(
                backup,
                id=backup.id[:_ID_LENGTH_MAX],
                target=operation.target,
                size_bytes=backup.size_bytes or stored.size_bytes,
                pause_seconds=stored.pause_seconds or backup.pause_seconds,
                operation_id=(backup.operation_id or stored.operation_id)[:_ID_LENGTH_MAX],
                is_protected=is_protected,
            )
        )
    backups.sort(key=lambda backup: backup.created_at)
    return replace(volume, backups=_within_limit(backups))


def _within_limit(backups: Sequence[Backup]) -> tuple[Backup, ...]:
    """Trim the list from the middle, so that the recent backups of a frequent schedule do not push out all old ones."""
    by_priority = sorted(
        range(len(backups)), key=lambda index: (backups[index].is_protected, index < _OLDEST_BACKUPS_KEPT, index)
    )
    return tuple(backups[index] for index in sorted(by_priority[-BACKUPS_MAX:]))


def _after_activation(snapshot: Snapshot, operation: VolumeOperation, results: _VolumeResults, now: float) -> Plan:
    node_id = operation.destination_node_id
    if is_restore_as_new(snapshot, operation):
        created = [
            relocated(snapshot, ManagedVolume(id=volume.new_copy_id, name=volume.name), node_id, now=now)
            for volume in operation.volumes
            if all(record.node_id != node_id for record in snapshot.found_by(ManagedVolume, "volume", volume.name))
        ]
        plan = enter(operation, OperationPhase.SUCCEEDED, now=now) + Plan(tuple(map(Create, created)))
        return plan + location_changes(snapshot, created)

    is_in_place = node_id == operation.source_node_id
    displaced = f"had the volume's name before a {operation.kind.name.lower()}"
    reason: Why = ReasonCode.REPLACED_IN_PLACE.of() if is_in_place else displaced
    records = []
    for volume, record in records_of(snapshot, operation):
        result = results[volume.name]
        if record.cluster is not None:
            record = after_activation(
                snapshot, operation, volume, record, replaced_bytes=result.replaced_size_bytes, now=now
            )
        elif result.has_replaced:
            copy = new_copy(snapshot, replaced_copy_id(operation, volume), node_id, CopyState.RETAINED, reason, now=now)
            record = with_copies(record, replace(copy, size_bytes=result.replaced_size_bytes))
        if operation.guards_conversion:
            record = with_expiring_conversion(operation, volume, record)
        # If an earlier move left the volume sealed, that applied only to the data that has now been replaced.
        records.append(replace(record, sealed_by="", unseal_retry=JobRetry()))
    return enter(operation, OperationPhase.SUCCEEDED, records, now=now)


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
        snap = VolumeSnapshot(part.new_copy_id, operation.label, now, operation.reason == SCHEDULE_REASON)
        record = with_cluster(record, snapshot_error="") if snap.is_scheduled else record
        records.append(with_cluster(record, snapshots=(*cluster_of(record).snapshots, snap)))
    return enter(operation, OperationPhase.SUCCEEDED, records, now=now)


def after_pool_job(job: PoolJob, retry: JobRetry | None) -> Plan:
    """Record the result of a pool job. `retry` is None if it succeeded."""
    volume, cluster = job.volume, cluster_of(job.volume)
    jobs = tuple(other for other in cluster.pending_jobs if other != job.pending)
    why = f"volume job {job.id}: {'done' if retry is None else retry.error}"
    if retry is not None:
        jobs += (replace(job.pending, retry=retry),)
    elif cluster.is_removing and not jobs:
        return Plan((Delete("volume", volume.id, volume.version),), why=why)
    elif job.pending.action is PoolAction.DROP_REPLICA:
        others = tuple(id for id in cluster.replica_node_ids if id != job.pending.node_id)
        volume = with_cluster(volume, replica_node_ids=others)
    return Plan((Update(with_cluster(volume, pending_jobs=jobs)),), why=why)
