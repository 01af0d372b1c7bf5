"""Plan a request to restore a volume or its set (pure).

restore_origins.py finds the data, and restore_destination.py the node.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.node_support.agent_features import CLUSTER_VOLUMES
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.manager.api.selection import one_node
from pyswarm.manager.core.scheduler.mounts.holds import volumes_on_node
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import (
    cluster_of,
    find_cluster_volume,
    is_healthy,
)
from pyswarm.manager.core.volumes.data_sources import (
    SourceKind,
    data_sources,
    is_unusable,
    newer_sources,
    recovery_remedy,
)
from pyswarm.manager.features.volumes import lookup
from pyswarm.manager.features.volumes.cluster.builders import new_cluster_volume, replacing_operation
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.sync_nodes import sync_refusal
from pyswarm.manager.features.volumes.local.folder_copies import find_folder_copy, successor_of
from pyswarm.manager.features.volumes.operations import new_operation, operation_volume, start_changes
from pyswarm.manager.features.volumes.restore.destination import default_node, fits_in_place, without_devices
from pyswarm.manager.features.volumes.restore.origins import Origin, find_origin, matching_ids, volumes_to_restore
from pyswarm.manager.features.volumes.sets import (
    nodes_with_volume,
    refusal_of_destination,
    tasks_using,
    volume_set,
)
from pyswarm.manager.features.volumes.transitions import plan_takeover
from pyswarm.manager.store.changes import Change, Plan
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.volumes import ManagedVolume, OperationKind, OperationVolume, VolumeOperation


class _Request(NamedTuple):
    """The arguments of `restore`."""

    volume: ManagedVolume
    id: str
    new_name: str
    to_node: str
    only: bool
    origin: Origin | None
    pools: PoolReports | None
    now: float
    new_id: Callable[[], str]


class _Sources(NamedTuple):
    """What to restore. `parts` name the data for each of `volumes`, of which the requested one is the first."""

    origin: Origin
    volumes: Sequence[ManagedVolume]
    parts: Sequence[OperationVolume]
    node_id: str
    """The node that the user has named, or that has the copy; "" if any will do."""


def restore(
    snapshot: Snapshot,
    volume: ManagedVolume,
    *,
    id: str = "",
    new_name: str = "",
    to_node: str = "",
    only: bool = False,
    origin: Origin | None = None,
    pools: PoolReports | None = None,
    now: float,
    new_id: Callable[[], str],
) -> Plan:
    """Restore the volume's set in place; with `only`, just this volume; with `new_name`, into a new volume."""
    request = _Request(volume, id, new_name, to_node, only, origin, pools, now, new_id)
    if volume.cluster is None and not new_name:
        request = _with_folder_copy(snapshot, request)
    return plan_takeover(snapshot, request.volume.node_id, partial(_restore, request), now=now)


def unchanged_volumes(snapshot: Snapshot, volume: ManagedVolume, operation: VolumeOperation) -> list[str]:
    """Return the names of the volumes, of any driver, that the same tasks mount and the restore leaves as they are."""
    restored = {part.name for part in operation.volumes}
    names = set(volume_set(snapshot, volume.name, volume.node_id))
    for task in tasks_using(snapshot, restored, volume.node_id):
        if (revision := snapshot.revision_of(task)) is not None:
            names.update(volumes_on_node(revision, task.slot, snapshot.node(volume.node_id)))
    return sorted(names - restored)


def _with_folder_copy(snapshot: Snapshot, request: _Request) -> _Request:
    """If the id names a copy that `down --volumes` left, restore it into the volume that now has the name."""
    copy = find_folder_copy(snapshot, request.volume.name, request.id)
    if copy is None:
        return request

    successor = successor_of(snapshot, request.volume.name, copy.node_id, copy.node_name)
    _check_node(snapshot, successor, copy.node_id)
    is_elsewhere = successor.node_id != copy.node_id
    is_sent = is_elsewhere and not request.to_node and not is_lost(snapshot.node(successor.node_id))
    origin = Origin(copy.id, sender_id=copy.node_id) if is_sent else Origin(copy.id, node_id=copy.node_id)
    # `down` has deleted the named volumes of the set, so there is nothing to match.
    return request._replace(volume=successor, origin=origin, only=True)


def _restore(request: _Request, snapshot: Snapshot) -> Plan:
    volume = request.volume
    lookup.check_is_directory(snapshot, volume.name, volume.node_id)
    lookup.check_idle(snapshot, volume.name, volume.node_id)
    replaces_with_latest_backup = not (request.id or request.origin or request.new_name)
    if replaces_with_latest_backup and is_unusable(snapshot, volume):
        _check_backup_is_newest(snapshot, volume)

    sources = _find_sources(snapshot, request)
    if volume.cluster is None:
        changes = _restore_local(snapshot, request, sources)
    else:
        changes = _restore_in_pool(snapshot, request, sources)
    return Plan(changes, why=f"a restore of volume {volume.name} was requested")


def _find_sources(snapshot: Snapshot, request: _Request) -> _Sources:
    volume = request.volume
    origin = request.origin or find_origin(snapshot, volume, request.id)
    volumes = [volume] if request.only or request.new_name else volumes_to_restore(snapshot, volume, origin)
    for other in volumes[1:]:
        lookup.check_idle(snapshot, other.name, other.node_id)

    node_id = one_node(snapshot, request.to_node).id if request.to_node else origin.node_id
    if origin.node_id and node_id != origin.node_id:
        raise InvalidArgument(
            f"copy {origin.id} can be restored only on the node that has it",
            remedy="Leave --to out, and use `pyswarm volume move` afterwards.",
        )

    ids = matching_ids(volumes, origin)
    parts = [replace(operation_volume(vol), backup_id=id) for vol, id in zip(volumes, ids, strict=True)]
    if origin.repository:
        parts[0] = replace(parts[0], repository=origin.repository)
    return _Sources(origin, volumes, parts, node_id)


def _restore_local(snapshot: Snapshot, request: _Request, sources: _Sources) -> tuple[Change, ...]:
    volume, new_name, new_id = request.volume, request.new_name, request.new_id
    if new_name:
        _check_unused(snapshot, new_name)
        node_id = sources.node_id or default_node(snapshot, volume, [new_name])
        _check_node(snapshot, volume, node_id)
        parts = [replace(sources.parts[0], name=new_name, new_copy_id=new_id())]
    else:
        node_id = sources.node_id or default_node(snapshot, volume, [volume.name])
        _check_replacement(snapshot, sources.volumes, node_id)
        parts = [
            replace(part, new_copy_id=new_id(), old_copy_id=new_id(), displaced_copy_id=new_id())
            for part in sources.parts
        ]

    operation = replace(
        new_operation(OperationKind.RESTORE, new_id(), sources.volumes, now=request.now),
        volumes=tuple(parts),
        destination_node_id=node_id,
        target=sources.origin.target,
        copy_node_id=sources.origin.sender_id,
    )
    return start_changes(snapshot, operation, sources.volumes)


def _restore_in_pool(snapshot: Snapshot, request: _Request, sources: _Sources) -> tuple[Change, ...]:
    """With `new_name`, the operation is on a new record, which reserves the name and is removed after a failure."""
    volume = request.volume
    restored = sources.volumes
    if request.new_name:
        _check_unused(snapshot, request.new_name)
        options = {"limit-bytes": cluster_of(volume).options.get("limit-bytes", "")}
        restored = [new_cluster_volume(request.new_name, options, {}, request.now, request.new_id)]

    node = _pool_node(snapshot, request, sources)
    operation = replacing_operation(OperationKind.RESTORE, restored, node.id, request.now, request.new_id)
    source_volume_id = volume.id if request.new_name else ""
    parts = [
        replace(part, repository=source.repository, backup_id=source.backup_id, source_volume_id=source_volume_id)
        for part, source in zip(operation.volumes, sources.parts, strict=True)
    ]

    # A volume with `standby: sync` gets a new device, unless it can keep its own or the node cannot have one.
    fits = all(fits_in_place(vol, part.backup_id, request.pools) for vol, part in zip(restored, parts, strict=True))
    keeps_devices = fits and node.id == volume.node_id and all(is_healthy(snapshot, vol) for vol in restored)
    if keeps_devices:
        parts = [replace(part, new_device=part.old_device) for part in parts]
    elif sync_refusal(snapshot, node):  # the data matters more than the option, which is applied when that is possible
        parts = [replace(part, new_device=None) for part in parts]
    return start_changes(snapshot, replace(operation, volumes=tuple(parts), target=sources.origin.target), restored)


def _pool_node(snapshot: Snapshot, request: _Request, sources: _Sources) -> Node:
    """Return the node on which to restore cluster volumes, and raise if it cannot take them."""
    volume = request.volume
    node_id = sources.node_id or default_node(snapshot, volume, [volume.name])
    _check_node(snapshot, volume, node_id)
    node = one_node(snapshot, node_id)
    if CLUSTER_VOLUMES not in node.description.features:
        raise FailedPrecondition(
            f"node {node_name(node)} cannot have cluster volumes",
            remedy="Install btrfs-progs there, or choose another node with --to.",
        )

    changes_node = not request.new_name and node_id != volume.node_id
    if changes_node:
        if all(is_healthy(snapshot, vol) for vol in sources.volumes):
            _check_replacement(snapshot, sources.volumes, node_id)
        else:
            _check_destination(snapshot, sources.volumes, node_id)
    return node


def _check_replacement(snapshot: Snapshot, volumes: Sequence[ManagedVolume], node_id: str) -> None:
    volume = volumes[0]
    names = {vol.name for vol in volumes}
    if node_id == volume.node_id:
        lookup.check_available(snapshot, volumes)
        return
    if not is_lost(snapshot.node(volume.node_id)):
        lookup.check_available(snapshot, volumes)
        if others := [vol.name for vol in lookup.whole_set(snapshot, volume) if vol.name not in names]:
            raise FailedPrecondition(
                f"volume {volume.name} must stay on one node with {', '.join(others)}, which the same tasks mount",
                remedy=f"Move them all with `pyswarm volume move {volume.name}` first, or restore with --as NEW.",
            )
    _check_destination(snapshot, volumes, node_id)


def _check_destination(snapshot: Snapshot, volumes: Sequence[ManagedVolume], node_id: str) -> None:
    """To recover an unusable volume, the node only has to store it. `restore_warnings` names what else it lacks."""
    is_recovery = any(is_unusable(snapshot, vol) for vol in volumes)
    if is_recovery:
        snapshot = without_devices(snapshot, [vol.name for vol in volumes])
    lookup.check_destination(snapshot, volumes, node_id, with_tasks=not is_recovery)


def _check_backup_is_newest(snapshot: Snapshot, volume: ManagedVolume) -> None:
    sources = data_sources(snapshot, volume)
    # A standby that has never reported a snapshot does not count.
    if newer := [source for source in newer_sources(sources, SourceKind.BACKUP) if source.data_at]:
        message = f"volume {volume.name} has a {newer[0].kind.value}, which may have newer data than any backup"
    elif not snapshot.count("target") and not volume.backups:
        message = f"volume {volume.name} has no backups"
    else:
        return
    raise FailedPrecondition(message, remedy=recovery_remedy(snapshot, volume))


def _check_node(snapshot: Snapshot, volume: ManagedVolume, node_id: str) -> None:
    """A volume under a new name has no services, so any node that can run the job will do."""
    if reason := refusal_of_destination(snapshot, (), node_id, node_id):
        raise FailedPrecondition(
            f"volume {volume.name} cannot be restored on that node: {reason}",
            remedy="Bring the node online, or restore a backup on another node with --to.",
        )


def _check_unused(snapshot: Snapshot, name: str) -> None:
    check_volume_name(name)
    running = snapshot.found_by(VolumeOperation, "running", YES)
    is_known = nodes_with_volume(snapshot, name) or find_cluster_volume(snapshot, name)
    if is_known or any(part.name == name for op in running for part in op.volumes):
        raise AlreadyExists(
            f"a volume {name} already exists",
            remedy="Choose another name for --as. If you have deleted an earlier restore of this name, "
            f"`pyswarm volume forget {name}` frees the name.",
        )
