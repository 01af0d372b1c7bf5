"""The volume jobs that a node has to do, derived from the store alone (pure).

Jobs come from unfinished operations, and from the cleanup that volume records list: volumes to unseal, and copies to
retire or to discard. A move seals a volume on its source node so that no task can write to it there. A job's id
contains its attempt number, because an agent runs each id only once. results.py applies the results.
"""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from pyswarm.common.restic.repository import parse_credentials, repository_password, volume_repository
from pyswarm.common.rules.node_support.agent_features import VOLUME_JOBS
from pyswarm.common.values.keep_policy import DEFAULT_KEEP
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.core.volumes.cluster_state import is_cluster_operation
from pyswarm.manager.features.volumes.cluster.arbitration import sync_jobs
from pyswarm.manager.features.volumes.cluster.jobs import (
    PoolJob,
    operation_actions,
    pool_job_message,
    pool_jobs,
    pool_volume,
    standby_jobs,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.volumes import (
    BackupTarget,
    CopyState,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    OperationVolume,
    VolumeCopy,
    VolumeOperation,
)
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

MANUAL_BACKUP: Final = "manual"
"""The `reason` of a backup that a user requested. It does not cause other backups to expire."""

_COPY_ACTIONS: Final = {CopyState.RETIRING: pb.VolumeJob.RETIRE, CopyState.DISCARDING: pb.VolumeJob.DISCARD}


class OperationJob(NamedTuple):
    id: str
    action: "pb.VolumeJob.Action.ValueType"
    operation: VolumeOperation


class CleanupJob(NamedTuple):
    """A job that retires or discards `copy`. Without one, it unseals the volume (ACTIVATE for a cluster volume)."""

    id: str
    action: "pb.VolumeJob.Action.ValueType"
    volume: ManagedVolume
    copy: VolumeCopy | None


def encoded_jobs_on(snapshot: Snapshot, node_id: str) -> dict[str, bytes]:
    """Return a node's jobs by id. Equal jobs have equal bytes, so that a resumed session is not sent them again."""
    has_records = snapshot.ids_by(VolumeOperation, "node", node_id) or snapshot.ids_by(ManagedVolume, "node", node_id)
    if not has_records or not can_run_jobs(snapshot, node_id):
        return {}
    return {job.id: job.SerializeToString(deterministic=True) for job in jobs_on(snapshot, node_id)}


def jobs_on(snapshot: Snapshot, node_id: str) -> tuple[pb.VolumeJob, ...]:
    """Return the node's jobs as they are sent to it, with credentials and passwords."""
    assigned = (_message(snapshot, job) for job in assigned_jobs(snapshot, node_id))
    return (*assigned, *standby_jobs(snapshot, node_id), *sync_jobs(snapshot, node_id))


def assigned_jobs(snapshot: Snapshot, node_id: str) -> Iterator[OperationJob | CleanupJob | PoolJob]:
    """Yield the node's jobs that are expected to report a result, unlike the standby and sync jobs."""
    operations = snapshot.found_by(VolumeOperation, "node", node_id)
    for operation in operations:
        yield from _operation_jobs(snapshot, operation, node_id)

    # The source keeps its data under the volume's name until the operation has succeeded, to allow a rollback.
    rollback_copy_ids = {part.old_copy_id for operation in operations for part in operation.volumes}
    # While a volume is being activated, its record names the destination, but its seal is on the source.
    activating = [operation for operation in operations if operation.phase is OperationPhase.ACTIVATING]
    activating_ids = {part.volume_id for operation in activating for part in operation.volumes}

    for volume in snapshot.found_by(ManagedVolume, "node", node_id):
        if volume.cluster is not None:
            yield from pool_jobs(snapshot, volume, node_id)
            if volume.cluster.is_removing:
                continue

        is_sealed_here = volume.sealed_by and volume.node_id == node_id and volume.id not in activating_ids
        if is_sealed_here and _may_unseal(volume):
            yield _unseal_job(volume)

        for copy in volume.copies:
            if copy.node_id == node_id and _is_cleanup_due(volume, copy, rollback_copy_ids):
                yield _copy_job(volume, copy)


def _operation_jobs(snapshot: Snapshot, operation: VolumeOperation, node_id: str) -> Iterator[OperationJob]:
    is_backing_off = bool(operation.retry.not_before)  # transitions.py clears it when that time has come
    if is_backing_off or target_problem(snapshot, operation):
        return
    if operation.is_ready and operation.phase <= OperationPhase.FETCHING:
        return
    is_cluster = is_cluster_operation(snapshot, operation) and not operation.takes_point
    actions = operation_actions(operation, node_id) if is_cluster else [_action_on(operation, node_id)]
    for action in filter(None, actions):
        yield OperationJob(_job_id(operation.id, action, operation.retry.attempt), action, operation)


def _may_unseal(volume: ManagedVolume) -> bool:
    is_in_conflict = volume.cluster is not None and volume.cluster.conflict
    return not volume.unseal_retry.not_before and not is_in_conflict


def _unseal_job(volume: ManagedVolume) -> CleanupJob:
    id = _job_id(f"{volume.sealed_by}.{volume.id}", pb.VolumeJob.UNSEAL, volume.unseal_retry.attempt)
    action = pb.VolumeJob.UNSEAL if volume.cluster is None else pb.VolumeJob.ACTIVATE
    return CleanupJob(id, action, volume, None)


def _is_cleanup_due(volume: ManagedVolume, copy: VolumeCopy, rollback_copy_ids: Collection[str]) -> bool:
    """Whether the copy's node is to retire or discard it now."""
    if copy.retry.not_before:
        return False
    if copy.state is CopyState.RETIRING:
        # Outside a pool, RETIRE takes whatever has the volume's name. On the volume's node, that is the live data.
        is_name_in_use = volume.cluster is None and volume.node_id == copy.node_id
        return not is_name_in_use and copy.id not in rollback_copy_ids
    return copy.state is CopyState.DISCARDING


def _copy_job(volume: ManagedVolume, copy: VolumeCopy) -> CleanupJob:
    action = _COPY_ACTIONS[copy.state]
    # A snapshot has the same id in every volume of its set, and keeps it when it becomes a retained copy.
    owner_id = copy.id if volume.cluster is None else f"{copy.id}.{volume.id}"
    job = CleanupJob(_job_id(owner_id, action, copy.retry.attempt), action, volume, copy)

    retained = copy_to_confirm(job)
    if retained is None:
        return job
    # Add the retained copy's id, so that an earlier job, which did not look for it, cannot report it missing.
    return job._replace(id=f"{job.id}.{retained.id}")


def target_problem(snapshot: Snapshot, operation: VolumeOperation) -> tuple[str, str] | None:
    """Return the error and the remedy if the operation needs its backup target now, and cannot use it."""
    if not _needs_target(operation):
        return None
    name = operation.target
    target = snapshot.find(BackupTarget, name)
    if target is None:
        return f"backup target {name} was removed", "List the targets with `pyswarm volume target ls`."
    if target.is_paused and operation.kind is not OperationKind.RESTORE:
        return f"backup target {name} is paused", f"Resume it with `pyswarm volume target resume {name}`."

    if not target.credentials_secret:
        return None
    subject = f"secret {target.credentials_secret}, which has the credentials of backup target {name},"
    secret = newest_secret(snapshot, target.credentials_secret)
    if secret is None:
        return f"{subject} does not exist", "Create it again with `pyswarm secret create`."
    try:
        parse_credentials(secret.spec.data)
    except SwarmError as error:
        return f"{subject} is invalid: {error.message}", error.remedy
    return None


def replaced_copy_id(operation: VolumeOperation, volume: OperationVolume) -> str:
    """Return the copy id that existing data of the same name on the destination gets when the new copy is activated."""
    is_in_place = operation.source_node_id == operation.destination_node_id
    return volume.old_copy_id if is_in_place else volume.displaced_copy_id


def copy_to_confirm(job: CleanupJob) -> VolumeCopy | None:
    """Return the retained copy that was recorded in the same write as the one that a DISCARD job deletes.

    An interrupted restore records such a pair without knowing whether the retained one exists. The job looks for it.
    """
    if job.copy is None or job.action != pb.VolumeJob.DISCARD or job.volume.cluster is not None:
        return None
    if job.copy.point is not None:
        return None
    key = (CopyState.RETAINED, job.copy.node_id, job.copy.created_at)
    return next((copy for copy in job.volume.copies if (copy.state, copy.node_id, copy.created_at) == key), None)


def can_run_jobs(snapshot: Snapshot, node_id: str) -> bool:
    node = snapshot.node(node_id)
    return node is not None and VOLUME_JOBS in node.description.features


def _needs_target(operation: VolumeOperation) -> bool:
    phase = OperationPhase.FETCHING if operation.kind is OperationKind.RESTORE else OperationPhase.RUNNING
    return bool(operation.target) and operation.phase is phase


def _action_on(operation: VolumeOperation, node_id: str) -> "pb.VolumeJob.Action.ValueType | None":
    """Return the node's part in the current phase of an operation on `local` volumes, or of a restore point."""
    is_source = node_id == operation.source_node_id
    is_destination = node_id == operation.destination_node_id
    match operation.phase:
        case OperationPhase.RUNNING if is_source and operation.takes_point:
            return pb.VolumeJob.POINT
        case OperationPhase.RUNNING if is_source:
            return pb.VolumeJob.BACKUP if operation.kind is OperationKind.BACKUP else pb.VolumeJob.VERIFY
        case OperationPhase.FETCHING if operation.copy_node_id:
            return pb.VolumeJob.RECEIVE if is_destination else pb.VolumeJob.SERVE
        case OperationPhase.FETCHING if is_destination:
            return pb.VolumeJob.PRECOPY if operation.kind is OperationKind.MOVE else pb.VolumeJob.FETCH
        case OperationPhase.SEALING if is_source:
            return pb.VolumeJob.SEAL
        case OperationPhase.COPYING:
            return pb.VolumeJob.SERVE if is_source else pb.VolumeJob.RECEIVE
        case OperationPhase.ACTIVATING if is_destination:
            return pb.VolumeJob.ACTIVATE
    return None


def _job_id(owner_id: str, action: "pb.VolumeJob.Action.ValueType", attempt: int) -> str:
    return f"{owner_id}.{pb.VolumeJob.Action.Name(action).lower()}.{attempt}"


def _message(snapshot: Snapshot, job: OperationJob | CleanupJob | PoolJob) -> pb.VolumeJob:
    if isinstance(job, PoolJob):
        return pool_job_message(job)
    return _cleanup_message(job) if isinstance(job, CleanupJob) else _operation_message(snapshot, job)


def _cleanup_message(job: CleanupJob) -> pb.VolumeJob:
    message = pb.VolumeJob(id=job.id, action=job.action, operation_id="" if job.copy else job.volume.sealed_by)
    entry = message.volumes.add(name=job.volume.name, copy_id=job.copy.id if job.copy else "")
    if (retained := copy_to_confirm(job)) is not None:
        entry.replaced_copy_id = retained.id
    is_in_pool = job.copy is None or job.copy.point is None  # a converted volume may still have a `local` point
    if job.volume.cluster is not None and is_in_pool:
        entry.copy_id = entry.copy_id or job.volume.cluster.copy_id
        entry.pool.CopyFrom(pool_volume(job.volume))
        if job.copy is not None and job.copy.device_id != entry.pool.device_id:
            entry.pool.device_id = ""
    return message


def _operation_message(snapshot: Snapshot, job: OperationJob) -> pb.VolumeJob:
    operation, action = job.operation, job.action
    message = pb.VolumeJob(id=job.id, operation_id=operation.id, action=action, is_live=operation.is_live)
    message.volumes.extend(_job_volume(snapshot, job, volume) for volume in operation.volumes)

    if action == pb.VolumeJob.PRECOPY:
        message.images.extend(operation.images)
    elif action == pb.VolumeJob.POINT:
        message.former_task_ids.extend(operation.former_task_ids)
        message.labels.update(operation.labels)
    message.skips_unchanged = action == pb.VolumeJob.FETCH and operation.guards_conversion

    if action in (pb.VolumeJob.SERVE, pb.VolumeJob.RECEIVE, pb.VolumeJob.PRECOPY, pb.VolumeJob.COMPARE):
        sender_id = operation.copy_node_id or operation.source_node_id
        message.peer_node_id = operation.destination_node_id if action == pb.VolumeJob.SERVE else sender_id
        if (peer := snapshot.node(message.peer_node_id)) is not None:
            message.peer_address = peer.status.addr

    if _needs_target(operation):
        _add_repositories(snapshot, operation, message)
    return message


def _job_volume(snapshot: Snapshot, job: OperationJob, volume: OperationVolume) -> pb.JobVolume:
    """Name the copies that the job reads, writes and replaces."""
    operation, action = job.operation, job.action
    entry = pb.JobVolume(name=volume.name, copy_id=volume.new_copy_id)
    reads_own_copy = action == pb.VolumeJob.FETCH and not operation.target
    if action == pb.VolumeJob.SEAL:
        entry.copy_id = volume.old_copy_id
    elif action == pb.VolumeJob.ACTIVATE:
        entry.replaced_copy_id = replaced_copy_id(operation, volume)
    elif action == pb.VolumeJob.POINT:
        entry.source_copy_id, entry.limit_bytes, entry.new_name = volume.backup_id, volume.limit_bytes, volume.new_name
    elif reads_own_copy or operation.copy_node_id:
        entry.source_copy_id = volume.backup_id

    record = snapshot.find(ManagedVolume, volume.volume_id)
    if record is None or record.cluster is None:
        return entry

    entry.pool.CopyFrom(pool_volume(record))
    entry.pool.source_volume_id = volume.source_volume_id
    entry.pool.is_conversion = volume.is_conversion
    if action in (pb.VolumeJob.CREATE, pb.VolumeJob.FETCH):
        entry.pool.device_id = "" if volume.new_device is None else volume.new_device.id
    if action == pb.VolumeJob.CREATE:
        entry.source_copy_id = volume.old_copy_id
    elif action == pb.VolumeJob.ACTIVATE:
        entry.pool.source_device_id = volume.source_device_id
    elif action == pb.VolumeJob.PROMOTE:
        entry.pool.epoch = max(record.cluster.epoch, record.cluster.highest_epoch)
    return entry


def _add_repositories(snapshot: Snapshot, operation: VolumeOperation, message: pb.VolumeJob) -> None:
    target = snapshot.find(BackupTarget, operation.target)
    assert target is not None, "without its target the operation has no job"
    message.target_name, message.target_url = target.id, target.url
    if target.credentials_secret and (secret := newest_secret(snapshot, target.credentials_secret)) is not None:
        message.credentials.update(parse_credentials(secret.spec.data))

    for volume, entry in zip(operation.volumes, message.volumes, strict=True):
        entry.repository = volume.repository or volume_repository(volume.name, volume.volume_id)
        entry.password = repository_password(target.key, entry.repository)
        entry.backup_id = volume.backup_id
        record = snapshot.find(ManagedVolume, volume.volume_id)
        is_scheduled = operation.kind is OperationKind.BACKUP and operation.reason != MANUAL_BACKUP
        if is_scheduled and record is not None and record.policy.target == target.id:
            entry.retention = record.policy.keep or DEFAULT_KEEP
