"""Read and change the record of a cluster volume (pure). The *primary* is the node with the writable copy."""

from typing import Any, Final

from msgspec.structs import replace

from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.conditions import DISK_UNRESPONSIVE
from pyswarm.proto.model.volumes import (
    ClusterVolume,
    ManagedVolume,
    PendingJob,
    PoolAction,
    VolumeOperation,
    VolumeSnapshot,
)

SNAPSHOTS_MAX: Final = 16
"""The maximum number of manual snapshots of a volume. Scheduled ones have a separate limit."""

SCHEDULE_REASON: Final = "schedule"
"""The `reason` of the operation that takes a scheduled snapshot."""


def find_cluster_volume(snapshot: Snapshot, name: str) -> ManagedVolume | None:
    return next((vol for vol in snapshot.found_by(ManagedVolume, "volume", name) if vol.cluster is not None), None)


def cluster_of(volume: ManagedVolume) -> ClusterVolume:
    assert volume.cluster is not None, "the caller handles only cluster volumes"
    return volume.cluster


def with_cluster(volume: ManagedVolume, **fields: Any) -> ManagedVolume:
    return replace(volume, cluster=replace(cluster_of(volume), **fields))


def with_device(volume: ManagedVolume, **fields: Any) -> ManagedVolume:
    device = cluster_of(volume).device
    assert device is not None, "the caller handles only volumes in a device"
    return with_cluster(volume, device=replace(device, **fields))


def is_new(volume: ManagedVolume) -> bool:
    """Whether this is a cluster volume that has yet to get its first copy."""
    cluster = volume.cluster
    return cluster is not None and not (cluster.epoch or cluster.is_removing or cluster.conflict)


def is_usable(volume: ManagedVolume) -> bool:
    """Whether tasks may start on the primary, unless an operation holds them."""
    cluster = cluster_of(volume)
    return cluster.epoch > 0 and not (cluster.conflict or cluster.is_removing or cluster.is_missing or volume.sealed_by)


def has_failed_primary(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    cluster = cluster_of(volume)
    has_fault = bool(cluster.is_missing or cluster.pool_error or volume.unseal_retry.error)
    if cluster.device is not None and cluster.device.is_in_sync and has_hung_disk(snapshot, volume.node_id):
        # The disk may only be slow, so it counts as failed only if a failover loses nothing and helps.
        has_fault = has_fault or not has_hung_disk(snapshot, cluster.standby_node_id)
    return cluster.epoch > 0 and (has_fault or is_lost(snapshot.node(volume.node_id)))


def has_hung_disk(snapshot: Snapshot, node_id: str) -> bool:
    """Only the node's condition shows this: its pool reports wait for the disk too."""
    node = snapshot.node(node_id)
    return node is not None and any(condition.type == DISK_UNRESPONSIVE for condition in node.status.conditions)


def may_fail_over(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    """Whether a failover is allowed: the primary has failed, or there is a conflict (a replica may be the newest)."""
    return bool(cluster_of(volume).conflict) or has_failed_primary(snapshot, volume)


def is_healthy(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    """Whether the primary has the data. Otherwise any other copy or replica may be the last one."""
    return is_usable(volume) and not has_failed_primary(snapshot, volume)


def is_settled(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    """Whether the volume is healthy, and no operation works on its copies or replicas."""
    operation = current_operation(snapshot, volume)
    is_busy = operation is not None and bool(operation.destination_node_id)
    return is_healthy(snapshot, volume) and not is_busy and restore_reading_from(snapshot, volume) is None


def restore_reading_from(snapshot: Snapshot, volume: ManagedVolume) -> VolumeOperation | None:
    """Return an unfinished `restore --as` that reads from this volume."""
    return next(iter(snapshot.found_by(VolumeOperation, "base", volume.id)), None)


def matching_snapshots(volume: ManagedVolume, reference: str) -> list[VolumeSnapshot]:
    """Return the snapshot with this label, or else those with this id prefix. A `local` volume has none."""
    snapshots = volume.cluster.snapshots if volume.cluster is not None and reference else ()
    labelled = [snap for snap in snapshots if snap.label == reference]
    return labelled or [snap for snap in snapshots if snap.id.startswith(reference)]


def current_operation(snapshot: Snapshot, volume: ManagedVolume) -> VolumeOperation | None:
    return next(iter(snapshot.found_by(VolumeOperation, "volume", volume.name)), None)


def is_cluster_operation(snapshot: Snapshot, operation: VolumeOperation) -> bool:
    records = (snapshot.find(ManagedVolume, part.volume_id) for part in operation.volumes)
    return any(record is not None and record.cluster is not None for record in records)


def with_next_epoch(volume: ManagedVolume, copy_id: str) -> ManagedVolume:
    """Grant write access to a copy."""
    cluster = cluster_of(volume)
    epoch = max(cluster.epoch, cluster.highest_epoch) + 1
    return with_cluster(volume, copy_id=copy_id, epoch=epoch, highest_epoch=epoch)


def with_job(volume: ManagedVolume, action: PoolAction, node_id: str = "", snapshot_id: str = "") -> ManagedVolume:
    """Add a pending job. It replaces an equal job and gets a new id, so that the earlier job's result is ignored."""
    key = (action, node_id, snapshot_id)
    others = [job for job in cluster_of(volume).pending_jobs if (job.action, job.node_id, job.snapshot_id) != key]
    return with_cluster(volume, pending_jobs=(*others, PendingJob(f"{volume.id}.{volume.version}", *key)))


def without_snapshot(snapshot: Snapshot, volume: ManagedVolume, discarded: VolumeSnapshot) -> ManagedVolume:
    """Remove a snapshot and add deletion jobs. For a scheduled one, skip nodes that were down when it was taken."""
    cluster = cluster_of(volume)
    volume = with_cluster(volume, snapshots=tuple(snap for snap in cluster.snapshots if snap != discarded))
    if cluster.device is not None:
        return with_job(volume, PoolAction.DISCARD, "", discarded.id)
    for node in filter(None, map(snapshot.node, (volume.node_id, cluster.standby_node_id, *cluster.replica_node_ids))):
        if not (discarded.is_scheduled and is_lost(node) and node.status.changed_at < discarded.created_at):
            volume = with_job(volume, PoolAction.DISCARD, node.id, discarded.id)
    return volume


def with_replicas(volume: ManagedVolume, *node_ids: str) -> ManagedVolume:
    """Record that these nodes may have snapshots. Cancels DROP_REPLICA jobs, which housekeeping.py may add again."""
    cluster = cluster_of(volume)
    replicas = {*cluster.replica_node_ids, *node_ids} - {"", volume.node_id, cluster.standby_node_id}
    jobs = tuple(job for job in cluster.pending_jobs if job.action is not PoolAction.DROP_REPLICA)
    return with_cluster(volume, replica_node_ids=tuple(sorted(replicas)), pending_jobs=jobs)


def with_standby(volume: ManagedVolume, node_id: str, *, now: float) -> ManagedVolume:
    previous_id = cluster_of(volume).standby_node_id
    if node_id == previous_id:
        return volume
    if (device := cluster_of(volume).device) is not None:
        volume = with_device(volume, is_in_sync=False, counter=device.counter + 1)
        volume = with_device(volume, standby_node_id=node_id, paired_at=now)
    return with_replicas(with_cluster(volume, standby_node_id=node_id, standby_since=now), previous_id)


def without_expiry(volume: ManagedVolume) -> ManagedVolume:
    """Stop the copies that moves left behind from expiring, because the volume may lack some of their writes."""
    return replace(volume, copies=tuple(replace(copy, expires_at=0.0) for copy in volume.copies))
