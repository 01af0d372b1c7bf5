"""The predicates for volumes and backup targets, over the assessments that `volume ls` and the exporter get (pure)."""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.docker_api.cluster_volume_json import UNUSABLE_STATES, ClusterVolumeInfo
from pyswarm.common.values.human import utc_time
from pyswarm.manager.core.volumes.cluster_users import ClusterUsers
from pyswarm.manager.core.volumes.data_sources import local_data_problem
from pyswarm.manager.features.alerts.predicates.findings import Findings, Unknown, node_down_key
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.status import cluster_status
from pyswarm.manager.features.volumes.health import backup_health, last_success_at
from pyswarm.manager.features.volumes.local.unrecorded import unrecorded_volumes
from pyswarm.manager.features.volumes.sets import services_using
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume

_RULES_BY_PROBLEM: Final = {
    **dict.fromkeys(UNUSABLE_STATES, "PyswarmVolumeUnavailable"),
    "standby": "PyswarmVolumeStandbyOverdue",
    "limit": "PyswarmVolumeAlmostFull",
    "space": "PyswarmVolumePoolAlmostFull",
    "snapshot": "PyswarmVolumeSnapshotOverdue",
    "pool": "PyswarmVolumePoolFailed",
    "diverged": "PyswarmVolumeDiverged",
}
_REPORTED_PROBLEMS: Final = ("standby", "limit", "space", "snapshot", "diverged")
"""These cannot be ruled out while the volume is unusable, or its nodes have not reported to this leader."""


def volume_alerts(snapshot: Snapshot, pools: PoolReports, *, now: float) -> Findings:
    users = ClusterUsers(snapshot)
    for volume in (
        *snapshot.all(ManagedVolume),
        *(unrecorded_volumes(snapshot) if snapshot.count("location") else ()),
    ):
        yield from _backup_alerts(snapshot, volume, now)
        if (problem := local_data_problem(snapshot, volume)) is not None and _is_needed(snapshot, volume):
            yield _volume_alert("PyswarmVolumeDataLost", volume, cause=problem.message, remedy=problem.remedy)
        if volume.cluster is not None:
            info = ClusterVolumeInfo(volume, cluster_status(snapshot, volume, pools, users, now=now))
            yield from _cluster_volume_alerts(info, pools)
    for target in snapshot.all(BackupTarget):
        subject, backup = Subject("target", target.id, target.id), target.cluster_backup
        paused = new_alert("PyswarmBackupTargetPaused", subject, target=target.id)
        if target.is_paused:
            yield replace(paused, remedy=f"`pyswarm volume target resume {target.id}` resumes it.")
        if backup.error:
            rule, cause = "PyswarmClusterBackupFailed", _with_last_success(backup.error, backup.succeeded_at)
            alert = new_alert(rule, subject, cause=cause, since=backup.attempted_at, target=target.id)
            yield replace(alert, caused_by=paused.key)


def _is_needed(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    """A record outlives `volume rm`, so one that only `restore --as`, a move, `down` or a default has left raises no
    alert.
    """
    has_chosen_backups = bool(volume.backups) and not volume.policy.is_default
    if volume.policy.target or has_chosen_backups or any(not (copy.expires_at or copy.point) for copy in volume.copies):
        return True
    is_unrecorded = snapshot.find(ManagedVolume, volume.id) is None  # only services' volumes get such a record
    services = () if is_unrecorded else services_using(snapshot, [volume.name], volume.node_id)
    is_gone_with_node = volume.policy.is_default and all(service.spec.mode.is_per_node for service in services)
    return is_unrecorded or (bool(services) and not is_gone_with_node)


def _backup_alerts(snapshot: Snapshot, volume: ManagedVolume, now: float) -> Findings:
    health = backup_health(snapshot, volume, now=now)
    cause = _with_last_success(health.message, last_success_at(volume))
    if health.state == "failed":
        alert = _volume_alert("PyswarmVolumeBackupFailed", volume, cause=cause)
        yield replace(alert, since=volume.status.attempted_at) if health.message == volume.status.error else alert
    elif health.state == "overdue":
        yield _volume_alert("PyswarmVolumeBackupOverdue", volume, cause=cause)
    elif health.state == "paused":
        yield Unknown("PyswarmVolumeBackupFailed", volume.id)
        yield Unknown("PyswarmVolumeBackupOverdue", volume.id)


def _with_last_success(cause: str, succeeded_at: float) -> str:
    last = utc_time(succeeded_at, with_seconds=False) if succeeded_at else "none"
    return f"{cause.rstrip().removesuffix('.')}. Last successful backup: {last}."


def _cluster_volume_alerts(info: ClusterVolumeInfo, pools: PoolReports) -> Findings:
    volume, standby_id = info.volume, info.cluster.standby_node_id
    alerts: dict[str, Alert] = {}
    percentage = f"{info.status.used_bytes / info.limit_bytes:.0%}" if info.limit_bytes else ""
    for problem in info.status.problems:
        rule, cause = _RULES_BY_PROBLEM[problem.kind], "" if problem.kind == "limit" else problem.message
        alert = _volume_alert(rule, volume, cause=cause, remedy=problem.remedy, percentage=percentage)
        if problem.kind == "standby":
            alert = replace(alert, caused_by=node_down_key(standby_id))
        alerts.setdefault(rule, alert)
    if not info.is_available and "PyswarmVolumeUnavailable" not in alerts:
        failure = alerts["PyswarmVolumePoolFailed"]  # the node cannot open the volume
        unavailable = _volume_alert("PyswarmVolumeUnavailable", volume, cause=failure.cause, remedy=failure.remedy)
        alerts |= {unavailable.rule: unavailable, failure.rule: replace(failure, caused_by=unavailable.key)}
    yield from alerts.values()
    if not info.is_available or any(id not in pools.by_node for id in filter(None, (volume.node_id, standby_id))):
        yield from (Unknown(_RULES_BY_PROBLEM[kind], volume.id) for kind in _REPORTED_PROBLEMS)


def _volume_alert(rule: str, volume: ManagedVolume, *, cause: str, remedy: str = "", percentage: str = "") -> Alert:
    alert = new_alert(
        rule,
        Subject("volume", volume.id, volume.name),
        cause=cause,
        volume=volume.name,
        node=volume.node_name or volume.node_id,
        node_id=volume.node_id,
        percentage=percentage,
    )
    return replace(alert, remedy=remedy, caused_by=node_down_key(volume.node_id))
