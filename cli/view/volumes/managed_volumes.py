"""The managers' records of volumes: selecting one, its status, and the rows of `volume history` (pure)."""

from collections.abc import Container, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.view.table import SHORT_ID, Row, column
from pyswarm.common.docker_api.cluster_volume_json import ClusterVolumeInfo
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.values.human import ago, human_duration, size
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.reasons import known_reason
from pyswarm.proto.model.volumes import (
    Backup,
    CopyState,
    ManagedVolume,
    OperationKind,
    VolumeCopy,
    VolumeOperation,
    VolumeSnapshot,
)
from pyswarm.proto.v1.volumes_pb2 import ClusterVolumeStatus, VolumeProblem

HistoryEntry = Backup | VolumeCopy | VolumeSnapshot

HISTORY_COLUMNS: Final = (
    column("ID", "ID"),
    column("TYPE", "Type"),
    column("CREATED", "CreatedSince"),
    column("SIZE", "Size"),
    column("LOCATION", "Location"),
    column("DETAILS", "Details"),
)
UNHEALTHY_STATES: Final = ("overdue", "failed", "paused")

_ACTIVITIES: Final = {
    OperationKind.BACKUP: "backing up",
    OperationKind.VERIFY: "verifying",
    OperationKind.RESTORE: "restoring",
    OperationKind.MOVE: "moving",
    OperationKind.CREATE: "creating",
    OperationKind.SNAPSHOT: "taking a snapshot",
    OperationKind.FAILOVER: "failing over",
}
_COPY_STATES: Final = {
    CopyState.RETIRING: "its node has yet to take it out of use",
    CopyState.DISCARDING: "being deleted",
}


class VolumeReport(Struct, frozen=True):
    """A volume with the leader's assessment (`BackupHealth` in volumes.proto) and its unfinished operation."""

    volume: ManagedVolume
    backup_state: str = "none"
    backup_problem: str = ""
    next_backup_at: float = 0.0
    is_node_lost: bool = False
    operation: VolumeOperation | None = None
    cluster_status: ClusterVolumeStatus | None = None
    data_problem: VolumeProblem | None = None
    """Why the data of a `local` volume cannot be used."""

    @property
    def cluster_info(self) -> ClusterVolumeInfo | None:
        return None if self.cluster_status is None else ClusterVolumeInfo(self.volume, self.cluster_status)

    @property
    def is_data_lost(self) -> bool:
        """Whether its node is down or removed, or no longer has the data."""
        if self.cluster_status:
            return self.cluster_status.state in ("unavailable", "lost")
        return self.is_node_lost or self.data_problem is not None

    @property
    def node(self) -> str:
        return self.volume.node_name or self.volume.node_id

    @property
    def retained_copies(self) -> list[VolumeCopy]:
        return [copy for copy in self.volume.copies if copy.state is not CopyState.DISCARDING]


class RestorePlan(Struct, frozen=True):
    """`sources` pairs each volume to restore (the requested one first) with a backup id, or "" for the latest."""

    sources: tuple[tuple[VolumeReport, str], ...]
    unchanged: tuple[str, ...]
    warnings: tuple[str, ...] = ()

    @property
    def volumes(self) -> list[ManagedVolume]:
        return [report.volume for report, _ in self.sources]


def select_volume(reports: Sequence[VolumeReport], name: str, *, node: str) -> VolumeReport:
    """Return the volume of this name; `node` is a name, an id or an id's prefix. Raises NotFound, InvalidArgument."""
    by_name = [report for report in reports if report.volume.name == name]
    matching = [report for report in by_name if node and node in (report.volume.node_name, report.volume.node_id)]
    matching = matching or [report for report in by_name if report.volume.node_id.startswith(node)]
    matching = [report for report in matching if report.volume.cluster] or matching
    if len(matching) == 1:
        return matching[0]
    if not by_name:
        raise NotFound(
            f"the managers have no record of backups or saved copies of a volume {name}",
            remedy=f"If it was removed, its backups remain: `pyswarm volume target browse TARGET {name}` lists them, "
            f"and `pyswarm volume target restore TARGET {name}` restores the latest. Otherwise check the name with "
            "`pyswarm volume ls --nodes`. Without a backup target (`pyswarm volume target ls`), nothing is backed up.",
        )
    nodes = ", ".join(f"{report.node} ({report.volume.node_id})" for report in matching or by_name)
    if not matching:
        raise NotFound(f"volume {name} is not on node {node}", remedy=f"Use --node with one of: {nodes}.")
    raise InvalidArgument(f"several nodes have a volume {name}", remedy=f"Use --node with one of: {nodes}.")


def select_operation(reports: Sequence[VolumeReport], name: str, *, node: str) -> VolumeOperation:
    """Return the unfinished operation of a volume, or the `restore --as` that creates it. Raises SwarmError."""
    busy = [report for report in reports if report.operation and report.volume.name == name]
    if busy and (operation := select_volume(busy, name, node=node).operation):
        return operation
    for report in reports:
        if report.operation and any(volume.name == name for volume in report.operation.volumes):
            return report.operation
    raise FailedPrecondition(
        f"volume {name} has no operation in progress",
        remedy="`pyswarm volume ls --nodes` shows the status of all volumes.",
    )


def select_history_entry(volume: ManagedVolume, id: str) -> HistoryEntry | None:
    """Return the entry with this label, id or prefix; None if the record lists none. Raises InvalidArgument."""
    entries = _history(volume)
    matching: list[HistoryEntry] = [e for e in entries if isinstance(e, VolumeSnapshot) and e.label == id]
    matching = matching or [entry for entry in entries if entry.id.startswith(id)]
    if len(matching) > 1:
        raise InvalidArgument(
            f'the id "{id}" matches {len(matching)} backups or copies of volume {volume.name}',
            remedy=f"Give more of the id; `pyswarm volume history {volume.name}` lists them.",
        )
    return matching[0] if matching else None


def _history(volume: ManagedVolume) -> list[HistoryEntry]:
    entries: list[HistoryEntry] = [*volume.backups, *volume.copies]
    if (cluster := volume.cluster) is not None:
        entries += cluster.snapshots
        if cluster.conflict and cluster.copy_id:  # the user has to choose between the current copy and the others
            current = VolumeCopy(cluster.copy_id, volume.node_id, volume.node_name, created_at=volume.updated_at)
            entries.append(replace(current, reason="the last in use that the managers know of"))
    return entries


def activity(operation: VolumeOperation, node_names: Mapping[str, str]) -> str:
    """Return `moving to w2`, `backing up`, and so on."""
    text = _ACTIVITIES.get(operation.kind, "busy")
    destination = node_names.get(operation.destination_node_id)
    changes_node = operation.kind in (OperationKind.MOVE, OperationKind.FAILOVER)
    return f"{text} to {destination}" if destination and changes_node else text


def backup_summary(report: VolumeReport, now: float) -> str:
    """Return `9 hours ago`, `FAILED, last 3 days ago`, and so on; "" for a volume without backups or a policy."""
    last = last_backup_at(report.volume)
    if report.backup_state in UNHEALTHY_STATES:
        return f"{report.backup_state.upper()}, {f'last {ago(last, now)}' if last else 'none yet'}"
    return ago(last, now) if last else "pending" if report.backup_state == "pending" else ""


def last_backup_at(volume: ManagedVolume) -> float:
    return max((volume.status.succeeded_at, *(backup.created_at for backup in volume.backups)))


def history_rows(
    volume: ManagedVolume, now: float, *, no_trunc: bool = False, removed_node_ids: Container[str] = ()
) -> list[Row]:
    """Return the snapshots, backups and copies, newest first."""
    return [
        {
            "ID": entry.id if no_trunc else entry.id[:SHORT_ID],
            "CreatedAt": rfc3339_micros(entry.created_at),
            "CreatedSince": ago(entry.created_at, now),
            **_entry_fields(volume, entry, now, removed_node_ids),
        }
        for entry in sorted(_history(volume), key=lambda entry: -entry.created_at)
    ]


def _entry_fields(volume: ManagedVolume, entry: HistoryEntry, now: float, removed_node_ids: Container[str]) -> Row:
    if isinstance(entry, VolumeSnapshot):
        details = "scheduled" if entry.is_scheduled else entry.label
        return {"Size": "N/A", "SizeBytes": 0, "Type": "snapshot", "Location": volume.node_name, "Details": details}
    if isinstance(entry, Backup):
        fields = {"Type": "backup", "Location": entry.target, "Details": backup_details(entry)}
    else:
        fields = _copy_fields(entry, now, is_node_removed=entry.node_id in removed_node_ids)
    return {"Size": size(entry.size_bytes) if entry.size_bytes else "N/A", "SizeBytes": entry.size_bytes, **fields}


def backup_details(backup: Backup) -> str:
    pause = f"paused {backup.pause_seconds:.2f}s" if backup.pause_seconds else ""
    consistency = "live: may be inconsistent" if backup.is_live else pause
    return ", ".join(filter(None, ("protected" * backup.is_protected, consistency)))


def _copy_fields(copy: VolumeCopy, now: float, *, is_node_removed: bool) -> dict[str, str]:
    expiry = f"expires in {human_duration(copy.expires_at - now).lower()}" if copy.expires_at else ""
    origin = f"the data before the volume was {copy.reason}" if known_reason(copy.origin).code else copy.reason
    diverged = "may have writes that the volume lacks" * copy.is_diverged
    state = (
        "its node was removed; `volume discard` drops it" if is_node_removed else _COPY_STATES.get(copy.state, expiry)
    )
    details = ", ".join(filter(None, (origin, diverged, state)))
    return {"Type": "copy", "Location": copy.node_name or copy.node_id, "Details": details}
