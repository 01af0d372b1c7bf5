"""Identify the volumes and backups that a target holds, and plan their protection and restore (pure).

A target keeps a volume's repository after the volume is removed, so one name can have several.
manager/features/backups/target_reader.py reads the target.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.restic.repository import CLUSTER_REFERENCE, CLUSTER_REPOSITORY, volume_repository
from pyswarm.common.values.volume_name import check_volume_name, is_volume_name
from pyswarm.manager.api.selection import one_node
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.records import record_for
from pyswarm.manager.features.volumes import lookup
from pyswarm.manager.features.volumes.cluster_nodes import ClusterNodes
from pyswarm.manager.features.volumes.restore.origins import Origin
from pyswarm.manager.features.volumes.restore.request import restore
from pyswarm.manager.features.volumes.sets import nodes_with_volume, tasks_using
from pyswarm.manager.features.volumes.transitions import unfinished_operations
from pyswarm.manager.store.changes import NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from pyswarm.proto.model.volumes import BackupTarget, ClusterVolume, ManagedVolume, OperationKind

_DATA_DIRECTORY: Final = "/_data"
_PATH_BYTES_MAX: Final = 4096


class TargetVolume(NamedTuple):
    """A volume that has, or may have, a repository in a target."""

    name: str
    id: str

    @property
    def reference(self) -> str:
        """The reference that distinguishes it from other volumes of the same name."""
        return f"{self.name}-{self.id}" if self.id else self.name

    @property
    def repository(self) -> str:
        return CLUSTER_REPOSITORY if self == CLUSTER_STATE else volume_repository(self.name, self.id)


CLUSTER_STATE: Final = TargetVolume(CLUSTER_REFERENCE, "")


def volumes_in(directories: Iterable[str]) -> list[TargetVolume]:
    """Return the volumes for a target's directories, ignoring unrelated ones."""
    parts = (directory.rpartition("-") for directory in directories)
    return sorted(TargetVolume(name, id) for name, _, id in parts if is_volume_name(name) and _is_id(id))


def _is_id(text: str) -> bool:
    return text.isascii() and text.isalnum()


def record_of(snapshot: Snapshot, volume: TargetVolume) -> ManagedVolume | None:
    """Return the volume's record, or None if the volume was removed or forgotten, or is being removed."""
    record = snapshot.find(ManagedVolume, volume.id)
    if record is None or record.name != volume.name or (record.cluster is not None and record.cluster.is_removing):
        return None
    return record


def recorded_source(
    snapshot: Snapshot, records: Iterable[ManagedVolume], *, target: str, backup_id: str
) -> tuple[BackupTarget, TargetVolume] | None:
    """Return where a backup is, if exactly one of these records lists it."""
    sources = [
        (stored, TargetVolume(record.name, record.id))
        for record in records
        for backup in record.backups
        if backup_id and (backup.id.startswith(backup_id) or backup_id.startswith(backup.id))
        if target in ("", backup.target) and (stored := snapshot.find(BackupTarget, backup.target)) is not None
    ]
    return sources[0] if len(sources) == 1 else None


def default_target(snapshot: Snapshot, records: Iterable[ManagedVolume]) -> BackupTarget:
    """Return the target that has the backups of these volumes, or else the cluster's only one."""
    names = {lookup.target_name_of(snapshot, record) for record in records} - {""}
    if len(names) != 1 and snapshot.count("target") > 1:
        targets = ", ".join(target.id for target in snapshot.all(BackupTarget))
        raise InvalidArgument(f"there are several backup targets: {targets}", remedy="Choose one with --target.")
    return lookup.one_target(snapshot, names.pop() if len(names) == 1 else "")


def snapshot_path(path: str) -> str:
    """Convert a path relative to the volume's root to its path in a restic snapshot. Raises InvalidArgument."""
    parts = [part for part in path.split("/") if part not in ("", ".")]
    if ".." in parts or "\0" in path or len(path.encode()) > _PATH_BYTES_MAX:
        raise InvalidArgument(
            f"invalid path {path!r}", remedy='Give the path from the root of the volume, without "..".'
        )
    return "/".join((_DATA_DIRECTORY, *parts))


def volume_path(path_in_snapshot: str) -> str:
    return path_in_snapshot.removeprefix(_DATA_DIRECTORY).removeprefix("/")


def backups_of_operation(snapshot: Snapshot, target: str, operation_id: str) -> dict[TargetVolume, str]:
    """Return the id of each volume's backup from one operation, as far as the records list them."""
    return {
        TargetVolume(record.name, record.id): backup.id
        for record in snapshot.all(ManagedVolume)
        for backup in record.backups
        if operation_id and (backup.target, backup.operation_id) == (target, operation_id)
    }


def check_protectable(snapshot: Snapshot, target: str, volumes: Iterable[TargetVolume]) -> None:
    """Raise if an operation in progress could expire backups without seeing a marker that is written now."""
    lookup.writable_target(snapshot, target)
    repositories = {volume.repository for volume in volumes}
    for operation in unfinished_operations(snapshot):
        is_writing = operation.target == target and operation.kind is not OperationKind.RESTORE
        if is_writing and (busy := [part.name for part in operation.volumes if part.repository in repositories]):
            raise FailedPrecondition(
                f"a {operation.kind.name.lower()} of volume {busy[0]} is in progress (operation {operation.id})",
                remedy=f"Run this command again when it has ended, or after `pyswarm volume cancel {busy[0]}`.",
            )


def record_protection(
    snapshot: Snapshot, target: str, backups: Sequence[tuple[TargetVolume, str]], *, is_protected: bool
) -> Plan:
    """Update the volumes' records to match the protection markers of these backups, given by their short ids."""
    changes = []
    for volume, backup_id in backups:
        if (record := record_of(snapshot, volume)) is not None:
            updated = tuple(
                replace(backup, is_protected=is_protected)
                if (backup.target, backup.id) == (target, backup_id)
                else backup
                for backup in record.backups
            )
            if updated != record.backups:
                changes.append(Update(replace(record, backups=updated)))
    return Plan(tuple(changes), why="the protection of backups was changed")


class RestoreDestination(NamedTuple):
    """Where to restore. `node` selects among existing volumes of this name; `is_cluster` sets a new one's driver."""

    name: str
    is_cluster: bool
    to_node: str = ""
    node: str = ""
    may_replace: bool = False


def restore_from_target(
    snapshot: Snapshot,
    target: str,
    source: TargetVolume,
    backup_id: str,
    destination: RestoreDestination,
    *,
    now: float,
    new_id: NewId,
) -> Plan:
    """Restore any backup in a target into a new volume, or into the one that has the name now."""
    name, to_node, new_name = destination.name, destination.to_node, ""
    check_volume_name(name)
    origin = Origin(backup_id, lookup.one_target(snapshot, target).id, repository=source.repository)
    if find_cluster_volume(snapshot, name) is not None or nodes_with_volume(snapshot, name):
        volume = _replaced_volume(snapshot, destination)
    elif destination.is_cluster:
        # A placeholder for the removed volume, which is not stored. The new volume gets its own id and repository.
        volume, new_name = ManagedVolume(source.id, name=name, cluster=ClusterVolume()), name
        to_node = to_node or _node_with_pool(snapshot, volume)
    elif to_node:
        volume = record_for(snapshot, name, one_node(snapshot, to_node).id)
    else:
        raise InvalidArgument(
            f"{source.name} was a `local` volume, so it needs a node",
            remedy="Choose one with --to. Volumes that one task mounts need the same node.",
        )
    return restore(
        snapshot, volume, origin=origin, new_name=new_name, to_node=to_node, only=True, now=now, new_id=new_id
    )


def _replaced_volume(snapshot: Snapshot, destination: RestoreDestination) -> ManagedVolume:
    volume = lookup.one_volume(snapshot, destination.name, destination.node)
    if not destination.may_replace:
        # The managers do not learn of `volume rm` on a node.
        state = "already exists" if volume.cluster else f"exists, or was removed, on node {volume.node_name}"
        raise AlreadyExists(
            f"a volume {volume.name} {state}",
            remedy="Give --replace, which keeps any data that it has as a saved copy. Or restore beside it with "
            "--as NAME.",
        )
    others = [vol.name for vol in lookup.whole_set(snapshot, volume)[1:]]
    if others and any(task.is_wanted for task in tasks_using(snapshot, [volume.name], volume.node_id)):
        raise FailedPrecondition(
            f"running tasks mount volume {volume.name} with {', '.join(others)}, whose data would not match",
            remedy="Scale their services to 0, restore each volume from a backup of the same time, and scale them up.",
        )
    return volume


def _node_with_pool(snapshot: Snapshot, volume: ManagedVolume) -> str:
    if (node := ClusterNodes(snapshot).choose([volume])) is None:
        raise FailedPrecondition(
            f"no node can take cluster volume {volume.name}",
            remedy="Specify a node with --to to see why that node cannot take it.",
        )
    return node.id
