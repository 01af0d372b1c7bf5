"""Find the backup, snapshot or retained copy to restore, and the matching ones for the rest of its set (pure)."""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import has_failed_primary, is_new, matching_snapshots
from pyswarm.manager.features.volumes import lookup
from pyswarm.manager.features.volumes.operations import backup_mismatch
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.volumes import Backup, BackupTarget, CopyState, ManagedVolume, VolumeCopy

_SNAPSHOT_ID: Final = re.compile(r"[0-9a-f]{8,64}")


class Origin(NamedTuple):
    """The data to restore: a backup in `target` (the latest if `id` is empty), or a snapshot or copy on `node_id`.

    `repository` is set for a backup of another volume, such as a removed volume of the same name.
    `sender_id` is set instead of `node_id` for a copy that its node sends to the volume's.
    """

    id: str = ""
    target: str = ""
    node_id: str = ""
    repository: str = ""
    sender_id: str = ""


def find_origin(snapshot: Snapshot, volume: ManagedVolume, id: str) -> Origin:
    return _named_origin(snapshot, volume, id) if id else _latest_backup(snapshot, volume)


def volumes_to_restore(snapshot: Snapshot, volume: ManagedVolume, origin: Origin) -> list[ManagedVolume]:
    """Return the volume, and those of its set whose present data would not match the restored data."""
    others = [vol for vol in lookup.whole_set(snapshot, volume)[1:] if not is_new(vol)]
    if volume.cluster is not None and origin.id and origin.id == volume.cluster.copy_id:
        others = [vol for vol in others if vol.cluster is not None and vol.cluster.conflict]
    elif origin.target and is_lost(snapshot.node(volume.node_id)) and lookup.target_name_of(snapshot, volume):
        # A volume without backups stays on the lost node, and its tasks keep waiting for it.
        others = [vol for vol in others if lookup.target_name_of(snapshot, vol)]
    return [volume, *others]


def matching_ids(volumes: Sequence[ManagedVolume], origin: Origin) -> list[str]:
    """Return the id to restore for each volume, given the first one's origin. Raises FailedPrecondition."""
    if not origin.id:
        # The repositories may have later backups than the records, so results.py checks again.
        if mismatch := backup_mismatch(volumes, [_latest_id_in(origin.target, vol) for vol in volumes]):
            raise FailedPrecondition(mismatch[0], remedy=mismatch[1])
        return [""] * len(volumes)

    first = volumes[0]
    ids = [origin.id]
    for other in volumes[1:]:
        candidates = _counterparts(first, origin, other)
        if len(candidates) != 1:
            raise FailedPrecondition(
                f"volume {other.name} has no data from the same moment as {origin.id} of {first.name}, as far as the "
                "managers know, and the same tasks mount both",
                remedy=f"Choose another ID from `pyswarm volume history {first.name}`. If the volumes need not match, "
                f"restore {first.name} alone with --only.",
            )
        ids += candidates
    return ids


def _latest_id_in(target: str, volume: ManagedVolume) -> str:
    return next((backup.id for backup in reversed(volume.backups) if backup.target in ("", target)), "")


def _counterparts(volume: ManagedVolume, origin: Origin, other: ManagedVolume) -> list[str]:
    """Return the ids of `other`'s data from the same moment as the origin of `volume`."""
    if origin.target:
        operation_ids = {backup.operation_id for backup in volume.backups if backup.id == origin.id} - {""}
        return [backup.id for backup in other.backups if backup.operation_id in operation_ids]

    if volume.cluster is not None and other.cluster is not None and origin.id == volume.cluster.copy_id:
        return [other.cluster.copy_id]

    copies = [copy for copy in other.copies if copy.node_id == origin.node_id and copy.state is CopyState.RETAINED]
    # A snapshot has the same id in each volume, also after it has become a retained copy.
    if matching_snapshots(other, origin.id) or any(copy.id == origin.id for copy in copies):
        return [origin.id]

    keys = [_retention_key(copy) for copy in volume.copies if copy.id == origin.id]
    return [copy.id for copy in copies if _retention_key(copy) in keys]


def _retention_key(copy: VolumeCopy) -> tuple[float, str, bool]:
    """Return a key that is equal for the copies of a set that were retained in the same store write."""
    return copy.created_at, copy.reason, copy.is_diverged


def _latest_backup(snapshot: Snapshot, volume: ManagedVolume) -> Origin:
    """Return an origin without an id: the node picks the latest in the repository, which may be unrecorded."""
    if backups := lookup.available_backups(snapshot, volume):
        return Origin(target=backups[-1].target or volume.policy.target)
    if volume.backups:
        raise lookup.removed_target_error(volume, volume.backups[-1])
    if not _may_be_outdated(snapshot, volume):
        raise FailedPrecondition(
            f"volume {volume.name} has no backups since it was created",
            remedy=f"`pyswarm volume history {volume.name}` lists its saved copies; restore one by its ID. "
            f"`pyswarm volume target browse TARGET {volume.name}` lists the backups of earlier volumes of this name.",
        )
    return Origin(target=lookup.one_target(snapshot, volume.policy.target).id)


def _named_origin(snapshot: Snapshot, volume: ManagedVolume, id: str) -> Origin:
    # Records have restic's short ids, and users may give its long ones.
    backups = [backup for backup in volume.backups if backup.id.startswith(id) or id.startswith(backup.id)]
    copies = [copy for copy in volume.copies if copy.id.startswith(id)]
    in_pool = _pool_origins(snapshot, volume, id)
    if (count := len(backups) + len(copies) + len(in_pool)) > 1:
        raise InvalidArgument(f"{id} is ambiguous: it matches {count} backups and copies", remedy="Use the full ID.")

    if in_pool:
        return in_pool[0]
    if backups:
        return _backup_origin(snapshot, volume, backups[0])
    if copies:
        return _copy_origin(volume, copies[0])

    # The repository may have a backup that the record lacks.
    if _SNAPSHOT_ID.fullmatch(id) and _may_be_outdated(snapshot, volume):
        return Origin(id, lookup.one_target(snapshot, lookup.target_name_of(snapshot, volume)).id)
    raise NotFound(
        f"volume {volume.name} has no backup{', snapshot' if volume.cluster else ''} or saved copy {id}",
        remedy=f"`pyswarm volume history {volume.name}` lists them.",
    )


def _backup_origin(snapshot: Snapshot, volume: ManagedVolume, backup: Backup) -> Origin:
    if backup not in lookup.available_backups(snapshot, volume):
        raise lookup.removed_target_error(volume, backup)
    return Origin(backup.id, backup.target or volume.policy.target)


def _copy_origin(volume: ManagedVolume, copy: VolumeCopy) -> Origin:
    if copy.state is not CopyState.RETAINED:
        state = "is being deleted" if copy.state is CopyState.DISCARDING else "is still in use there"
        raise FailedPrecondition(
            f"copy {copy.id} on node {copy.node_name} {state}",
            remedy=f"Restore another saved copy. `pyswarm volume history {volume.name}` lists them.",
        )
    return Origin(copy.id, node_id=copy.node_id)


def _pool_origins(snapshot: Snapshot, volume: ManagedVolume, id: str) -> list[Origin]:
    """Return a cluster volume's matching snapshots, which the standby has too, and in a conflict its own copy."""
    if (cluster := volume.cluster) is None:
        return []
    is_on_standby = cluster.standby_node_id and cluster.device is None and has_failed_primary(snapshot, volume)
    node_id = cluster.standby_node_id if is_on_standby else volume.node_id
    origins = [Origin(snap.id, node_id=node_id) for snap in matching_snapshots(volume, id)]
    if cluster.conflict and cluster.copy_id.startswith(id):
        origins.append(Origin(cluster.copy_id, node_id=volume.node_id))
    return origins


def _may_be_outdated(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    """Whether the cluster may have been restored from a state that is older than the volume's backups."""
    return is_lost(snapshot.node(volume.node_id)) or any(target.is_paused for target in snapshot.all(BackupTarget))
