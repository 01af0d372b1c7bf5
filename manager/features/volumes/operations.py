"""Build the operations that requests and the schedule both start (pure)."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.restic.repository import volume_repository
from pyswarm.common.rules.node_support.agent_features import VOLUME_JOBS
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import current_operation, find_cluster_volume, restore_reading_from
from pyswarm.manager.core.volumes.data_sources import recovery_remedy
from pyswarm.manager.core.volumes.records import create_or_update, find_record
from pyswarm.manager.store.changes import Change, Create
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.volumes import (
    ManagedVolume,
    OperationKind,
    OperationPhase,
    OperationVolume,
    VolumeOperation,
)

_FIRST_PHASES: Final = {
    OperationKind.BACKUP: OperationPhase.RUNNING,
    OperationKind.VERIFY: OperationPhase.RUNNING,
    OperationKind.RESTORE: OperationPhase.FETCHING,
    OperationKind.MOVE: OperationPhase.STOPPING,
    OperationKind.CREATE: OperationPhase.STOPPING,
    OperationKind.SNAPSHOT: OperationPhase.RUNNING,
    OperationKind.FAILOVER: OperationPhase.FETCHING,
}


def operation_on(snapshot: Snapshot, name: str, node_id: str) -> VolumeOperation | None:
    """Return the unfinished operation that works on a node's volume, or that is bringing one of this name there."""
    if (volume := find_cluster_volume(snapshot, name)) is not None:
        return current_operation(snapshot, volume) or restore_reading_from(snapshot, volume)
    record = find_record(snapshot, name, node_id)
    for operation in snapshot.found_by(VolumeOperation, "node", node_id):
        for part in operation.volumes:
            if part.name == name or (record is not None and part.volume_id == record.id):
                return operation
    return None


def node_refusal(snapshot: Snapshot, volume: ManagedVolume) -> FailedPrecondition | None:
    """Return why the volume's node cannot work on it."""
    node = snapshot.node(volume.node_id)
    subject = f"node {volume.node_name or volume.node_id}, which has volume {volume.name},"
    if node is None or is_lost(node):
        state = "was removed" if node is None else "is down"
        return FailedPrecondition(f"{subject} {state}", remedy=recovery_remedy(snapshot, volume))
    if VOLUME_JOBS in node.description.features:
        return None
    if node.description.runtime:
        return FailedPrecondition(
            f"{subject} uses Docker Engine, whose volumes pyswarm cannot back up, restore or move",
            remedy="Copy the data with Docker's tools, to a node that has pyswarm's own runtime.",
        )
    return FailedPrecondition(
        f"{subject} has not reported its features yet",
        remedy="Try again when `pyswarm node ls` shows it as ready.",
    )


def backup_mismatch(volumes: Sequence[ManagedVolume], backup_ids: Sequence[str]) -> tuple[str, str] | None:
    """Return the error and the remedy if these backups, one for each volume, are known to be from different moments."""
    operation_ids = [{backup.id: backup.operation_id for backup in volume.backups} for volume in volumes]
    if len({by_id.get(id, "") for by_id, id in zip(operation_ids, backup_ids, strict=True)}) == 1:
        return None
    shared = set(operation_ids[0].values()).intersection(*(by_id.values() for by_id in operation_ids)) - {""}
    remedy = "If the volumes need not match, restore each alone with --only."
    if ids := [id for id, operation_id in operation_ids[0].items() if operation_id in shared]:
        remedy = f"`pyswarm volume restore {volumes[0].name} {ids[-1]}` restores the last ones that were. {remedy}"
    names = ", ".join(volume.name if volume.backups else f"{volume.name} (it has none)" for volume in volumes)
    return f"the same tasks mount {names}, and their latest backups were not made together", remedy


def operation_volume(volume: ManagedVolume) -> OperationVolume:
    return OperationVolume(volume.id, volume.name, volume_repository(volume.name, volume.id))


def new_operation(kind: OperationKind, id: str, volumes: Sequence[ManagedVolume], *, now: float) -> VolumeOperation:
    """Return an operation in its first phase, on volumes of one node."""
    return VolumeOperation(
        id,
        created_at=now,
        kind=kind,
        phase=_FIRST_PHASES[kind],
        phase_since=now,
        volumes=tuple(map(operation_volume, volumes)),
        source_node_id=volumes[0].node_id,
    )


def comparable_standby(volume: ManagedVolume) -> str:
    """Return the id of the standby that a verification compares, if any. A synchronous one cannot be mounted."""
    return "" if volume.cluster is None or volume.cluster.device is not None else volume.cluster.standby_node_id


def with_comparison(operation: VolumeOperation, standby_node_id: str) -> VolumeOperation:
    """Return a verification that first compares the standby with the primary."""
    return replace(operation, phase=OperationPhase.FETCHING, destination_node_id=standby_node_id)


def start_changes(
    snapshot: Snapshot, operation: VolumeOperation, volumes: Sequence[ManagedVolume]
) -> tuple[Change, ...]:
    """Return the changes that start an operation.

    Unchanged records are written too, so that two operations that were planned on the same snapshot conflict.
    """
    return (*(create_or_update(snapshot, volume) for volume in volumes), Create(operation))
