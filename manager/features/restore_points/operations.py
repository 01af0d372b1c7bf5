"""Build the volume operations that take a restore point and that return to one (pure). The volumes must be idle."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.copies import find_point
from pyswarm.manager.core.volumes.records import record_for
from pyswarm.manager.features.volumes.cluster.builders import replacing_operation
from pyswarm.manager.features.volumes.operations import new_operation, start_changes
from pyswarm.manager.features.volumes.preemption import end_default_backups, with_plan
from pyswarm.manager.store.changes import Change, NewId, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.releases import PointVolume
from pyswarm.proto.model.volumes import CopyState, ManagedVolume, OperationKind, PointMark, VolumeOperation

POINT_SECONDS: Final = 7 * 86_400.0


class Started(NamedTuple):
    operation: VolumeOperation
    records: Sequence[ManagedVolume]

    def changes(self, snapshot: Snapshot) -> tuple[Change, ...]:
        return start_changes(snapshot, self.operation, self.records)


def point_operations(
    snapshot: Snapshot, volumes: Iterable[PointVolume], mark: PointMark, *, now: float, new_id: NewId
) -> list[Started]:
    """Return an operation for each node. Snapshots that are taken together have the same id."""
    by_node: defaultdict[str, list[PointVolume]] = defaultdict(list)
    for volume in volumes:
        by_node[volume.node_id].append(volume)

    started = []
    for node_id, on_node in by_node.items():
        records = [find_cluster_volume(snapshot, v.name) or record_for(snapshot, v.name, node_id) for v in on_node]
        operation, snapshot_id = new_operation(OperationKind.SNAPSHOT, new_id(), records, now=now), new_id()
        parts = tuple(
            replace(
                part,
                new_copy_id=new_id() if record.cluster is None else snapshot_id,
                backup_id=_newest_point_id(record),
                limit_bytes=volume.limit_bytes,
            )
            for part, record, volume in zip(operation.volumes, records, on_node, strict=True)
        )
        started.append(Started(replace(operation, volumes=parts, point=mark), records))
    return started


def restore_operations(
    snapshot: Snapshot, copy_ids: Iterable[tuple[str, str]], mark: PointMark, *, now: float, new_id: NewId
) -> list[Started]:
    """Return an operation for each node and driver. `copy_ids` are the names of volumes, each with its point's copy."""
    groups: defaultdict[tuple[str, str, bool], list[tuple[ManagedVolume, str]]] = defaultdict(list)
    for name, copy_id in copy_ids:
        record, copy_node_id = find_point(snapshot, name, copy_id)
        assert record is not None, "the caller has checked that the point exists"
        groups[record.node_id, copy_node_id, record.cluster is not None].append((record, copy_id))

    started = []
    for (node_id, copy_node_id, is_in_pool), members in groups.items():
        records = [record for record, _ in members]
        if is_in_pool:
            operation = replacing_operation(OperationKind.RESTORE, records, node_id, now, new_id)
            parts = [replace(part, new_device=part.old_device) for part in operation.volumes]
        else:
            operation = new_operation(OperationKind.RESTORE, new_id(), records, now=now)
            parts = [replace(part, new_copy_id=new_id(), old_copy_id=new_id()) for part in operation.volumes]
        operation = replace(
            operation,
            volumes=tuple(replace(part, backup_id=id) for part, (_, id) in zip(parts, members, strict=True)),
            destination_node_id=node_id,
            copy_node_id="" if copy_node_id == node_id else copy_node_id,
            point=mark,
        )
        started.append(Started(operation, records))
    return started


def end_backups_of(snapshot: Snapshot, volumes: Iterable[PointVolume], *, now: float) -> Plan:
    """End the default backups of these volumes, which may take hours. They start again once the volumes are idle."""
    plan = Plan()
    for volume in volumes:
        plan += end_default_backups(with_plan(snapshot, plan), volume.name, volume.node_id, now=now)
    return plan


def _newest_point_id(record: ManagedVolume) -> str:
    """Return the copy with which the next one can share its unchanged files."""
    copies = [copy for copy in record.copies if copy.point and copy.state is CopyState.RETAINED]
    return next((copy.id for copy in reversed(copies) if copy.node_id == record.node_id and not record.cluster), "")
