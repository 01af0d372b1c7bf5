"""When a volume's next backup is due, and whether its backups are healthy (pure). schedule.py starts them."""

from typing import Final, NamedTuple
from zlib import crc32

from pyswarm.common.specs.storage.cluster_volumes import is_backup_target_missing
from pyswarm.common.values.cron import next_run_time
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.task_data import data_node
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.spec import CronSchedule
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume, OperationKind, VolumeOperation

DAY_SECONDS: Final = 86_400

FIRST_BACKUP_DELAY_SECONDS: Final = 30.0
"""Gives the other volumes of a set time to get their policies, so that they are all backed up together."""

RETRY_SECONDS_MIN: Final = 60.0
RETRY_SECONDS_MAX: Final = 3600.0

OVERDUE_SECONDS: Final = 3600.0
"""How late a backup may start before it is reported as overdue. A backup that is already running may take a day."""


class BackupHealth(NamedTuple):
    """`state` is "none", "pending", "ok", "overdue", "failed" or "paused". `message` explains the last three."""

    state: str
    next_at: float = 0.0
    is_node_lost: bool = False
    message: str = ""


def backup_health(snapshot: Snapshot, volume: ManagedVolume, *, now: float) -> BackupHealth:
    cluster = volume.cluster
    target_name = volume.policy.target
    if cluster is not None and (cluster.is_removing or not cluster.epoch):
        return BackupHealth("pending" if target_name and not cluster.is_removing else "none")

    is_missing = cluster is not None and cluster.is_missing
    is_node_lost = is_missing or is_lost(data_node(snapshot, volume.node_id))
    health = _health_with_policy(snapshot, volume, now) if target_name else _health_without_policy(volume)
    return health._replace(is_node_lost=is_node_lost)


def _health_without_policy(volume: ManagedVolume) -> BackupHealth:
    if volume.cluster is not None and is_backup_target_missing(volume.cluster.options):
        remedy = f"Set one with `pyswarm volume update {volume.name} --backup TARGET`."
        return BackupHealth("failed", message=f"it has backup options, but no backup target. {remedy}")
    return BackupHealth("none")


def _health_with_policy(snapshot: Snapshot, volume: ManagedVolume, now: float) -> BackupHealth:
    name = volume.policy.target
    target = snapshot.find(BackupTarget, name)
    if target is None and volume.policy.is_default:
        return BackupHealth("none")  # the target was just removed, and the policy follows
    if target is None:
        remedy = "Create it with `pyswarm volume target create`, or change the volume's policy."
        return BackupHealth("failed", message=f"backup target {name} does not exist. {remedy}")
    if target.is_paused:
        remedy = f"`pyswarm volume target resume {name}` resumes it."
        return BackupHealth("paused", message=f"backup target {name} is paused. {remedy}")

    next_at = next_backup_at(volume)
    if _has_failed(volume):
        return BackupHealth("failed", next_at, message=volume.status.error)
    if volume.verify_error:
        has_standby = volume.cluster is not None and volume.cluster.standby_node_id
        subject = "its repository or standby" if has_standby else "its repository"
        return BackupHealth("failed", next_at, message=f"the check of {subject} failed: {volume.verify_error}")

    grace_seconds = DAY_SECONDS if _is_being_backed_up(snapshot, volume) else OVERDUE_SECONDS
    if now > next_at + grace_seconds:
        message = (
            f"its backup has been due for {(now - next_at) / 3600:.0f} h. "
            f"`pyswarm volume backup {volume.name}` starts one, or names the operation that it waits for."
        )
        return BackupHealth("overdue", next_at, message=message)
    return BackupHealth("ok" if last_success_at(volume) else "pending", next_at)


def next_backup_at(volume: ManagedVolume) -> float:
    """Return when to back up a volume that has a policy. The time is in the past until that has been attempted."""
    succeeded_at, attempted_at = last_success_at(volume), volume.status.attempted_at
    # The default begins anew after each `down`, which is no reason for another backup.
    if succeeded_at and (succeeded_at >= volume.policy_since or volume.policy.is_default):
        due_at = _scheduled_after(volume, succeeded_at)
    else:
        due_at = volume.policy_since + FIRST_BACKUP_DELAY_SECONDS
    if not _has_failed(volume):
        return due_at
    # Exponential backoff without a counter: wait for as long as the backups have been failing.
    failing_since = due_at if due_at <= attempted_at else max(succeeded_at, volume.policy_since)
    delay_seconds = min(max(attempted_at - failing_since, RETRY_SECONDS_MIN), RETRY_SECONDS_MAX)
    return min(attempted_at + delay_seconds, _scheduled_after(volume, attempted_at))


def last_success_at(volume: ManagedVolume) -> float:
    """Return when the volume was last backed up, or 0 if only targets other than its policy's have a backup."""
    if volume.backups and all(backup.target not in ("", volume.policy.target) for backup in volume.backups):
        return 0.0
    return volume.status.succeeded_at


def _has_failed(volume: ManagedVolume) -> bool:
    return bool(volume.status.error) and volume.status.attempted_at >= volume.policy_since


def _scheduled_after(volume: ManagedVolume, after: float) -> float:
    if volume.policy.schedule:
        return next_run_time(CronSchedule(volume.policy.schedule), after)
    # The time is derived from the node's id, not the volume's, because the volumes of a set must agree on it.
    offset_seconds = crc32(volume.node_id.encode()) % DAY_SECONDS
    return ((after - offset_seconds) // DAY_SECONDS + 1) * DAY_SECONDS + offset_seconds


def _is_being_backed_up(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    return any(
        operation.kind is OperationKind.BACKUP and operation.source_node_id == volume.node_id
        for operation in snapshot.found_by(VolumeOperation, "volume", volume.name)
    )
