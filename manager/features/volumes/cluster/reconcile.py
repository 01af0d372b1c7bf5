"""Compare a node's pool report with the store: find missing data, unknown volumes and copies, and conflicts (pure).

Nothing here deletes data. The store and a pool disagree after a disk was replaced, or after the managers or the node
were restored to an earlier state.
"""

import re
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.storage.cluster_volumes import DEVICE_MIN_BYTES, SCHEDULED_SNAPSHOTS_MAX, SYNC
from pyswarm.common.values.volume_name import is_volume_name
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import (
    SNAPSHOTS_MAX,
    cluster_of,
    current_operation,
    find_cluster_volume,
    is_new,
    with_cluster,
    with_device,
    with_replicas,
    without_expiry,
)
from pyswarm.manager.core.volumes.copies import new_copy, with_copies, without_copy
from pyswarm.manager.core.volumes.data_sources import with_replica_time
from pyswarm.manager.features.volumes.cluster.pools import PoolState, has_data
from pyswarm.manager.features.volumes.results import TEXT_LENGTH_MAX
from pyswarm.manager.features.volumes.schedule import RECORDS_PER_PLAN_MAX
from pyswarm.manager.features.volumes.sets import nodes_with_volume
from pyswarm.manager.store.changes import Change, Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import (
    ClusterVolume,
    CopyState,
    ManagedVolume,
    OperationKind,
    SyncDevice,
    VolumeCopy,
    VolumeSnapshot,
)
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

COPIES_MAX: Final = 100
"""Reports may add at most this many copies to one volume record, and this many records for one node."""

_EPOCH_MAX: Final = 2**62
_ID: Final = re.compile(r"[0-9A-Za-z][0-9A-Za-z_-]{0,63}")
_UNRECORDED_REASON: Final = "found on the node; the managers had no record of it"


def apply_report(snapshot: Snapshot, node_id: str, pool: PoolState, *, now: float) -> Plan:
    why = f"the pool of node {name_of_node(snapshot, node_id)} differs from the records"
    if replacements := _replace_new_volumes(snapshot, node_id, pool, now):
        return Plan(tuple(replacements), why=why)

    changes: list[Change] = [Create(volume) for volume in _recovered_records(snapshot, node_id, pool, now)]
    for id in sorted({*snapshot.ids_by(ManagedVolume, "node", node_id), *pool.volumes}):
        volume = snapshot.find(ManagedVolume, id)
        if volume is None or volume.cluster is None or volume.cluster.is_removing:
            continue
        if (changed := _reconcile_volume(snapshot, volume, node_id, pool, now)) != volume:
            changes.append(Update(changed))
    return Plan(tuple(changes[:RECORDS_PER_PLAN_MAX]), why=why if changes else "")


def _replace_new_volumes(snapshot: Snapshot, node_id: str, pool: PoolState, now: float) -> list[Change]:
    """Replace each new, still empty volume with the node's unrecorded volume of that name, keeping its options."""
    changes: list[Change] = []
    for entry in _unrecorded_entries(snapshot, pool):
        new = find_cluster_volume(snapshot, entry.name)
        if new is None or not is_new(new) or current_operation(snapshot, new) or len(changes) >= RECORDS_PER_PLAN_MAX:
            continue
        # A failed creation is cleaned up first, because that needs its record.
        if all(copy.state is CopyState.RETAINED or is_lost(snapshot.node(copy.node_id)) for copy in new.copies):
            earlier, cluster = _record_from_report(snapshot, node_id, entry, now), cluster_of(new)
            earlier = with_cluster(earlier, options=cluster.options, labels=cluster.labels)
            changes += [Delete("volume", new.id, new.version), Create(earlier)]
    return changes


def _recovered_records(snapshot: Snapshot, node_id: str, pool: PoolState, now: float) -> Iterator[ManagedVolume]:
    """Yield records for active copies that have none, so that a deploy does not put an empty volume in their place."""
    if not pool.confirmed_unrecorded_ids:
        return
    remaining = max(0, COPIES_MAX - len(snapshot.ids_by(ManagedVolume, "node", node_id)))
    for entry in list(filter(_has_active_copy, _unrecorded_entries(snapshot, pool)))[:remaining]:
        if not snapshot.ids_by(ManagedVolume, "volume", entry.name) and not nodes_with_volume(snapshot, entry.name):
            yield _record_from_report(snapshot, node_id, entry, now)


def _unrecorded_entries(snapshot: Snapshot, pool: PoolState) -> list[pb.PoolVolumeReport]:
    """Return the valid entries with data and without a record: one for each name, if possible an active one."""
    entries = [
        pool.volumes[id]
        for id in sorted(pool.confirmed_unrecorded_ids)
        if _ID.fullmatch(id) and snapshot.find(ManagedVolume, id) is None
    ]
    by_name: dict[str, pb.PoolVolumeReport] = {}
    for entry in sorted(entries, key=_has_active_copy):  # the active ones come last, and so replace the others
        is_valid = is_volume_name(entry.name) and max(entry.epoch, entry.standby_epoch) < _EPOCH_MAX
        if is_valid and has_data(entry):
            by_name[entry.name] = entry
    return list(by_name.values())


def _record_from_report(snapshot: Snapshot, node_id: str, entry: pb.PoolVolumeReport, now: float) -> ManagedVolume:
    """Build a record for reported data. It is marked as a conflict: only the user knows if the data is the latest."""
    volume = ManagedVolume(entry.volume_id, created_at=now, name=entry.name)
    node_name = name_of_node(snapshot, node_id)
    data = f"its copy {entry.active_copy_id}" if _has_active_copy(entry) else "a standby or an old copy"
    cause = f"node {node_name} has {data}, but the managers had no record of the volume"
    if not _has_active_copy(entry):
        epoch = max(entry.epoch, entry.standby_epoch)
        return replace(volume, cluster=ClusterVolume(conflict=cause, highest_epoch=epoch, replica_node_ids=(node_id,)))

    cluster = ClusterVolume(copy_id=entry.active_copy_id, epoch=entry.epoch, conflict=cause)
    report = entry.device
    if _ID.fullmatch(report.id) and report.size_bytes >= DEVICE_MIN_BYTES:
        device = SyncDevice(report.id, report.number, report.size_bytes, is_unconfirmed=True)
        cluster = replace(cluster, options={"standby": SYNC, "limit-bytes": str(report.size_bytes)}, device=device)
    return replace(volume, node_id=node_id, node_name=node_name, cluster=cluster)


def _has_active_copy(entry: pb.PoolVolumeReport) -> bool:
    return entry.epoch > 0 and bool(_ID.fullmatch(entry.active_copy_id))


def _reconcile_volume(
    snapshot: Snapshot, volume: ManagedVolume, node_id: str, pool: PoolState, now: float
) -> ManagedVolume:
    """Return the volume's record, corrected by one node's report."""
    entry = pool.volumes.get(volume.id)
    if entry is not None:
        volume = _check_epoch(snapshot, volume, node_id, entry)
        volume = _check_replica(volume, node_id, entry, pool.received_at)

    # Any other difference from the record may come from a job that has run since the report.
    if _is_being_changed(snapshot, volume) or not pool.is_newer_than(volume):
        return volume

    if entry is not None and _has_rejoined(snapshot, volume, entry):
        volume = replace(volume, node_id=node_id, node_name=name_of_node(snapshot, node_id))

    is_primary = cluster_of(volume).epoch > 0 and node_id == volume.node_id
    if is_primary:
        volume = _check_primary(volume, entry or pb.PoolVolumeReport(), pool.error, now)

    return volume if entry is None else _check_copies(snapshot, volume, node_id, entry, now)


def _check_epoch(snapshot: Snapshot, volume: ManagedVolume, node_id: str, entry: pb.PoolVolumeReport) -> ManagedVolume:
    """Mark a conflict if the node has a later epoch than any that the record knows."""
    cluster = cluster_of(volume)
    known_epoch = max(cluster.epoch, cluster.highest_epoch)
    reported_epoch = max(entry.epoch, entry.standby_epoch)
    if not known_epoch < reported_epoch < _EPOCH_MAX:
        return volume

    volume = with_cluster(with_replicas(volume, node_id), highest_epoch=reported_epoch)
    cause = f"node {name_of_node(snapshot, node_id)} has epoch {reported_epoch}, which these managers never granted"
    return _with_conflict(volume, cause)


def _check_replica(
    volume: ManagedVolume, node_id: str, entry: pb.PoolVolumeReport, received_at: float
) -> ManagedVolume:
    """Record how recent the node's replica is, and that the node has the volume's device."""
    if entry.standby_epoch and entry.HasField("standby_age_seconds"):
        volume = with_replica_time(volume, received_at - entry.standby_age_seconds)

    device = cluster_of(volume).device
    has_device = device is not None and entry.device.id == device.id
    if has_device and not _lists_node(volume, node_id):
        volume = with_replicas(volume, node_id)  # it became the standby after the managers' backup
    return volume


def _lists_node(volume: ManagedVolume, node_id: str) -> bool:
    """Whether the record has the node as its primary, its standby or a replica."""
    cluster = cluster_of(volume)
    return node_id in (volume.node_id, cluster.standby_node_id, *cluster.replica_node_ids)


def _is_being_changed(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    """Whether the jobs of an operation may be changing the volume's copies."""
    operation = current_operation(snapshot, volume)
    if operation is None or operation.awaits_standby:
        return False
    return operation.kind not in (OperationKind.BACKUP, OperationKind.VERIFY)


def _has_rejoined(snapshot: Snapshot, volume: ManagedVolume, entry: pb.PoolVolumeReport) -> bool:
    """Whether the report has a removed node's writable copy. A node that is only down may still be writing."""
    cluster = cluster_of(volume)
    is_current = cluster.epoch > 0 and (entry.active_copy_id, entry.epoch) == (cluster.copy_id, cluster.epoch)
    return is_current and snapshot.node(volume.node_id) is None


def _check_primary(volume: ManagedVolume, entry: pb.PoolVolumeReport, pool_error: str, now: float) -> ManagedVolume:
    """Record whether the primary has the volume's copy open. `entry` is empty if the report lacks the volume."""
    cluster = cluster_of(volume)
    is_in_device = cluster.device is not None
    device_error = entry.device.error if is_in_device else ""
    volume = with_cluster(volume, pool_error=(pool_error or device_error)[:TEXT_LENGTH_MAX])
    if pool_error or (is_in_device and entry.is_incomplete):
        return volume  # the report may lack copies that exist

    is_missing = cluster.copy_id not in entry.copy_ids
    volume = with_cluster(volume, is_missing=is_missing)
    if is_missing or volume.sealed_by or cluster.conflict:
        return volume

    is_open = not entry.is_sealed and (entry.active_copy_id, entry.epoch) == (cluster.copy_id, cluster.epoch)
    if not is_open:
        cause = f"node {volume.node_name} does not have copy {cluster.copy_id} open for epoch {cluster.epoch}"
        return _with_conflict(volume, cause)
    return _check_snapshots(volume, entry, now)


def _check_snapshots(volume: ManagedVolume, entry: pb.PoolVolumeReport, now: float) -> ManagedVolume:
    """Record the primary's snapshots. Those left behind by a failover or a restore become retained copies."""
    cluster = cluster_of(volume)
    elsewhere = [copy for copy in volume.copies if copy.node_id != volume.node_id]
    previous = max(elsewhere, key=lambda copy: copy.created_at, default=None)
    snapshots = []
    for snap in cluster.snapshots:
        if snap.id in entry.snapshot_ids:
            snapshots.append(snap)
        elif previous is not None:
            reason = f"snapshot {snap.label or snap.id}, which did not reach node {volume.node_name}"
            copy = VolumeCopy(
                snap.id, previous.node_id, previous.node_name, CopyState.RETAINED, snap.created_at, reason
            )
            volume = with_copies(volume, copy)

    known_ids = {snap.id for snap in snapshots} | {copy.id for copy in volume.copies}
    known_ids.update(job.snapshot_id for job in cluster.pending_jobs)
    unknown = sorted(filter(_ID.fullmatch, set(entry.snapshot_ids) - known_ids))
    # A user may have taken these snapshots, so do not mark them as scheduled, which would let them expire.
    snapshots += [VolumeSnapshot(id, created_at=now) for id in unknown]
    count_max = max(len(cluster.snapshots), SNAPSHOTS_MAX + SCHEDULED_SNAPSHOTS_MAX)
    return with_cluster(volume, snapshots=tuple(snapshots[:count_max]))


def _check_copies(
    snapshot: Snapshot, volume: ManagedVolume, node_id: str, entry: pb.PoolVolumeReport, now: float
) -> ManagedVolume:
    """Make the record list what the node has besides the volume's own copy."""
    if entry.standby_epoch and not _lists_node(volume, node_id):
        volume = with_replicas(volume, node_id)

    if not entry.is_incomplete:
        reported_ids = {*entry.copy_ids, *entry.snapshot_ids}
        retained_here = [copy for copy in volume.copies if copy.node_id == node_id and copy.state is CopyState.RETAINED]
        for copy in retained_here:
            if copy.id not in reported_ids:
                volume = without_copy(volume, copy.id)

    return _with_reported_copies(snapshot, volume, node_id, entry, now)


def _with_reported_copies(
    snapshot: Snapshot, volume: ManagedVolume, node_id: str, entry: pb.PoolVolumeReport, now: float
) -> ManagedVolume:
    """Add the copies that the record lacks, and have the node retire one that it wrongly keeps active."""
    cluster = cluster_of(volume)
    on_current_nodes = {copy.id: copy for copy in volume.copies if snapshot.node(copy.node_id) is not None}
    on_removed_nodes = {copy.id: copy for copy in volume.copies if copy.id not in on_current_nodes}

    for id in filter(_ID.fullmatch, entry.copy_ids):
        stored = on_current_nodes.get(id)
        is_listed_elsewhere = stored is not None and stored.node_id != node_id
        if id == cluster.copy_id or is_listed_elsewhere or len(volume.copies) >= COPIES_MAX:
            continue

        copy = stored or new_copy(snapshot, id, node_id, CopyState.RETAINED, _UNRECORDED_REASON, now=now)
        # A machine that was removed and has joined again has its copies under a new node id.
        if (old := on_removed_nodes.get(id)) is not None:
            copy = replace(
                copy, created_at=old.created_at, is_diverged=old.is_diverged, reason=old.reason, origin=old.origin
            )

        # Tasks may have written to an active copy, so it counts as diverged and never expires.
        if id == entry.active_copy_id and copy.state is not CopyState.RETIRING:
            copy = replace(copy, state=CopyState.RETIRING, is_diverged=True, expires_at=0.0)
            if entry.epoch >= cluster.epoch:
                volume = _with_conflict(volume, f"node {copy.node_name} has another copy, {id}, in epoch {entry.epoch}")

        if copy != stored:
            volume = with_replicas(with_copies(volume, copy), node_id)
    return volume


def _with_conflict(volume: ManagedVolume, cause: str) -> ManagedVolume:
    """The device stays unconfirmed until the user's choice replaces it."""
    if cluster_of(volume).device is not None:
        volume = with_device(volume, is_unconfirmed=True)
    return with_cluster(without_expiry(volume), conflict=cluster_of(volume).conflict or cause)
