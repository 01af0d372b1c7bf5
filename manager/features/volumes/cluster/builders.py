"""Build the records and operations of cluster volumes, for users' requests and for the leader's planners (pure).

The callers have checked that the volumes are idle and that the node can take them.
"""

from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from pyswarm.common.specs.storage.cluster_volumes import cluster_options, has_backup_options
from pyswarm.manager.core.dispatcher.volume_jobs import images_after_move
from pyswarm.manager.core.volumes.cluster_state import cluster_of, with_cluster, with_job
from pyswarm.manager.features.volumes.operations import new_operation, start_changes
from pyswarm.manager.features.volumes.policies import with_policy
from pyswarm.manager.features.volumes.sets import services_using
from pyswarm.manager.store.changes import Change, NewId
from pyswarm.manager.store.kinds import nodes_with_data
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.volumes import (
    ClusterVolume,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    PoolAction,
    SyncDevice,
    VolumeOperation,
)


def new_cluster_volume(
    name: str, options: Mapping[str, str], labels: Mapping[str, str], now: float, new_id: NewId
) -> ManagedVolume:
    """Return the record of a new cluster volume. Raises InvalidArgument for invalid options."""
    volume = ManagedVolume(new_id(), created_at=now, name=name, cluster=ClusterVolume(labels=dict(labels)))
    return with_options(volume, options, now)


def with_options(volume: ManagedVolume, options: Mapping[str, str], now: float) -> ManagedVolume:
    """Replace all options, and update the fields that depend on them. Raises InvalidArgument."""
    cluster = cluster_of(volume)
    options = {key: value for key, value in sorted(options.items()) if value}
    parsed = cluster_options(options)
    requested_sizes = (cluster.ordered_limit_bytes, cluster.ordered_required_bytes)
    if cluster.epoch and requested_sizes != (parsed.limit_bytes, parsed.required_bytes):
        volume = with_job(volume, PoolAction.CONFIGURE)
    volume = with_cluster(
        volume,
        options=options,
        ordered_limit_bytes=parsed.limit_bytes,
        ordered_required_bytes=parsed.required_bytes,
        standby_since=(cluster.standby_since or now) if parsed.has_standby else 0.0,
        snapshot_attempted_at=(cluster.snapshot_attempted_at or now) if parsed.snapshot_schedule else 0.0,
        snapshot_error=cluster.snapshot_error if parsed.snapshot_schedule else "",
    )
    keeps_default = volume.policy.is_default and not has_backup_options(options)
    return volume if keeps_default else with_policy(volume, parsed.backup, now=now)


def marked_for_removal(volume: ManagedVolume) -> ManagedVolume:
    """Add a job for every node to delete its data of the volume. housekeeping.py deletes the record afterwards."""
    node_ids = nodes_with_data(volume)
    volume = with_cluster(volume, is_removing=True, pending_jobs=())
    for node_id in sorted(node_ids):
        volume = with_job(volume, PoolAction.DESTROY, node_id)
    return volume


def start_create(
    snapshot: Snapshot,
    volumes: Sequence[ManagedVolume],
    node: Node,
    now: float,
    new_id: NewId,
    *,
    converted: Collection[str] = (),
) -> list[Change]:
    """Give new volumes their first copy. `converted` names those that have `local` data on the node."""
    assert not any(cluster_of(volume).epoch for volume in volumes), "only a new volume may start empty"
    operation = replacing_operation(OperationKind.CREATE, volumes, node.id, now, new_id)
    parts = tuple(replace(part, is_conversion=part.name in converted) for part in operation.volumes)
    return list(start_changes(snapshot, replace(operation, volumes=parts), volumes))


def start_move(
    snapshot: Snapshot,
    volumes: Sequence[ManagedVolume],
    destination: Node,
    now: float,
    new_id: NewId,
    *,
    reason: str = "",
) -> list[Change]:
    services = services_using(snapshot, [volume.name for volume in volumes], volumes[0].node_id)
    images = {image for service in services for image in images_after_move(snapshot, service)}
    if cluster_of(volumes[0]).device is None:
        operation = replacing_operation(OperationKind.MOVE, volumes, destination.id, now, new_id)
    else:  # DRBD has two nodes, so standbys.py first makes any other destination the standby
        operation = replace(switchover(OperationKind.MOVE, volumes, now, new_id), destination_node_id=destination.id)
    operation = replace(operation, phase=OperationPhase.FETCHING, reason=reason, images=tuple(sorted(images)))
    return list(start_changes(snapshot, operation, volumes))


def start_snapshot(
    snapshot: Snapshot,
    volumes: Sequence[ManagedVolume],
    now: float,
    new_id: NewId,
    *,
    label: str = "",
    reason: str = "",
) -> tuple[Change, ...]:
    """Snapshot a set of volumes together while their tasks are frozen. The snapshot has the same id in each volume."""
    operation, id = new_operation(OperationKind.SNAPSHOT, new_id(), volumes, now=now), new_id()
    parts = tuple(replace(part, new_copy_id=id, backup_id=id) for part in operation.volumes)
    return start_changes(snapshot, replace(operation, volumes=parts, label=label, reason=reason), volumes)


def replacing_operation(
    kind: OperationKind, volumes: Sequence[ManagedVolume], node_id: str, now: float, new_id: NewId
) -> VolumeOperation:
    """Return an operation that builds a new copy of each volume on a node, and activates it."""
    operation = new_operation(kind, new_id(), volumes, now=now)
    parts = []
    for part, cluster in zip(operation.volumes, map(cluster_of, volumes), strict=True):
        part = replace(part, new_copy_id=new_id(), old_copy_id=cluster.copy_id, old_device=cluster.device)
        parts.append(replace(part, new_device=_new_device(kind, cluster, new_id)))
    source_id = volumes[0].node_id or node_id
    return replace(operation, volumes=tuple(parts), source_node_id=source_id, destination_node_id=node_id)


def switchover(kind: OperationKind, volumes: Sequence[ManagedVolume], now: float, new_id: NewId) -> VolumeOperation:
    """Return a move or a failover in which the nodes of the volumes' devices swap roles."""
    operation = new_operation(kind, new_id(), volumes, now=now)
    parts = tuple(
        replace(part, new_copy_id=old.copy_id, old_copy_id=old.copy_id, new_device=old.device, old_device=old.device)
        for part, old in zip(operation.volumes, map(cluster_of, volumes), strict=True)
    )
    standby_id = cluster_of(volumes[0]).standby_node_id
    return replace(operation, phase=OperationPhase.STOPPING, volumes=parts, destination_node_id=standby_id)


def _new_device(kind: OperationKind, cluster: ClusterVolume, new_id: NewId) -> SyncDevice | None:
    """A move or a failover never converts. The device gets its number at the commit."""
    if kind in (OperationKind.MOVE, OperationKind.FAILOVER):
        return None if cluster.device is None else SyncDevice(new_id(), size_bytes=cluster.device.size_bytes)
    options = cluster_options(cluster.options)
    return SyncDevice(new_id(), size_bytes=options.limit_bytes) if options.is_sync else None
