"""Plan the requests of the Volumes service (pure). Restores are in restore_request.py.

A plan that starts an operation only creates it in its first phase; transitions.py takes it from there.
"""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from pyswarm.common.problems import raise_if_any
from pyswarm.common.specs.storage.backup_labels import TARGET_LABEL, lacks_target, policy_problems
from pyswarm.manager.api.selection import one_node
from pyswarm.manager.core.dispatcher.volume_jobs import images_after_move
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.prefetch import can_prefetch
from pyswarm.manager.core.volumes.cluster_state import matching_snapshots
from pyswarm.manager.core.volumes.records import create_or_update
from pyswarm.manager.features.volumes import lookup
from pyswarm.manager.features.volumes.cluster import requests as cluster_requests
from pyswarm.manager.features.volumes.cluster.builders import start_move
from pyswarm.manager.features.volumes.jobs import MANUAL_BACKUP
from pyswarm.manager.features.volumes.operations import (
    comparable_standby,
    new_operation,
    node_refusal,
    start_changes,
    with_comparison,
)
from pyswarm.manager.features.volumes.policies import labelled_volumes, with_policy
from pyswarm.manager.features.volumes.sets import choose_destination, services_using, tasks_using
from pyswarm.manager.store.changes import Delete, NewId, Plan, Update
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.volumes import (
    BackupPolicy,
    CopyState,
    JobRetry,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    VolumeOperation,
)


def set_policy(snapshot: Snapshot, volume: ManagedVolume, fields: Mapping[str, Any], *, now: float) -> Plan:
    """Change the given fields of the policy. An empty target turns backups off, unless labels set them."""
    if fields.get("target") == "" and lacks_target(BackupPolicy(**fields)):
        raise InvalidArgument(
            f"the backups of volume {volume.name} cannot be turned off and configured at once",
            remedy="Give a target with --backup TARGET, or leave the other backup options out.",
        )
    if volume.cluster is not None:
        return cluster_requests.set_policy(snapshot, volume, fields, now=now)

    labelled = labelled_volumes(snapshot).get(volume.name)
    current = volume.policy if volume.policy.target or labelled is None else labelled.policy
    policy = replace(current, **fields, is_from_labels=False, is_default=False, is_off=False) if fields else current
    raise_if_any(f"the backup policy of volume {volume.name}", policy_problems(policy))

    if policy.target:
        lookup.one_target(snapshot, policy.target)
        lookup.check_is_directory(snapshot, volume.name, volume.node_id)
        if not is_lost(snapshot.node(volume.node_id)) and (refusal := node_refusal(snapshot, volume)):
            raise refusal
    elif "target" not in fields:
        raise InvalidArgument(f"volume {volume.name} has no backup target", remedy="Set one with --backup TARGET.")
    elif labelled is not None and current.is_from_labels:
        raise FailedPrecondition(
            f"the backups of volume {volume.name} are set by its label {TARGET_LABEL} in a service",
            remedy="Remove the label from the volume in the stack file, and deploy the stack again.",
        )
    elif labelled is not None:
        policy = labelled.policy
    else:
        policy = BackupPolicy(is_off=can_store(snapshot, "BackupPolicy.is_off"))

    changed = with_policy(volume, policy, now=now)
    return Plan((create_or_update(snapshot, changed),), why=f"the backup policy of volume {volume.name} was set")


def back_up(
    snapshot: Snapshot, volume: ManagedVolume, *, target: str, is_live: bool, now: float, new_id: NewId
) -> Plan:
    """Back up all volumes of the set at the same moment, to one target, regardless of their own policies."""
    volumes = lookup.whole_set(snapshot, volume)
    lookup.check_available(snapshot, volumes)
    target = lookup.writable_target(snapshot, target or lookup.target_name_of(snapshot, volume)).id
    is_live = is_live and volume.cluster is None
    operation = new_operation(OperationKind.BACKUP, new_id(), volumes, now=now)
    operation = replace(operation, target=target, is_live=is_live, reason=MANUAL_BACKUP)
    return Plan(start_changes(snapshot, operation, volumes), why=f"a backup of volume {volume.name} was requested")


def verify(snapshot: Snapshot, volume: ManagedVolume, *, now: float, new_id: NewId) -> Plan:
    lookup.check_available(snapshot, [volume])
    standby_id = comparable_standby(volume)
    backups = lookup.available_backups(snapshot, volume)
    if not backups and not standby_id:
        if volume.backups:
            raise lookup.removed_target_error(volume, volume.backups[-1])
        raise FailedPrecondition(
            f"volume {volume.name} has no backups", remedy=f"Make one with `pyswarm volume backup {volume.name}`."
        )
    operation = new_operation(OperationKind.VERIFY, new_id(), [volume], now=now)
    if backups:
        target = lookup.writable_target(snapshot, backups[-1].target or volume.policy.target)
        operation = replace(operation, target=target.id)
    if standby_id:
        if is_lost(snapshot.node(standby_id)):
            raise FailedPrecondition(
                f"the standby of volume {volume.name} cannot be compared with the volume: the standby's node is down",
                remedy="Try again when the node is back or has been replaced, or turn the standby off.",
            )
        operation = with_comparison(operation, standby_id)
    return Plan(start_changes(snapshot, operation, [volume]), why=f"a check of volume {volume.name} was requested")


def move(snapshot: Snapshot, volume: ManagedVolume, *, to_node: str, now: float, new_id: NewId) -> Plan:
    """Move the volume's set. Without `to_node`, the best node that can run its services is chosen."""
    volumes = lookup.whole_set(snapshot, volume)
    lookup.check_available(snapshot, volumes)
    names = [vol.name for vol in volumes]
    for service in services_using(snapshot, names, volume.node_id):
        if service.spec.mode.is_per_node:
            raise FailedPrecondition(
                f"volume {volume.name} cannot move: the global service {service.spec.name} has its own on each node",
                remedy="To copy the data, back it up and restore it with --as NEW --to NODE.",
            )

    node_id = one_node(snapshot, to_node).id if to_node else choose_destination(snapshot, names, volume.node_id)
    if not node_id:
        raise FailedPrecondition(
            f"no other node can take volume {volume.name} and run its services",
            remedy="Specify a node with --to to see why that node cannot take it.",
        )
    if node_id == volume.node_id:
        raise FailedPrecondition(
            f"volume {volume.name} is already on node {volume.node_name}", remedy="Name another node with --to."
        )
    lookup.check_destination(snapshot, volumes, node_id)

    why = f"a move of volume {volume.name} was requested"
    if volume.cluster is not None:
        return Plan(tuple(start_move(snapshot, volumes, one_node(snapshot, node_id), now, new_id)), why=why)

    operation = new_operation(OperationKind.MOVE, new_id(), volumes, now=now)
    parts = [
        replace(part, new_copy_id=new_id(), old_copy_id=new_id(), displaced_copy_id=new_id())
        for part in operation.volumes
    ]
    operation = replace(operation, volumes=tuple(parts), destination_node_id=node_id)
    if images := _images_to_prefetch(snapshot, names, source_id=volume.node_id, destination_id=node_id):
        operation = replace(operation, phase=OperationPhase.FETCHING, images=images)
    return Plan(start_changes(snapshot, operation, volumes), why=why)


def _images_to_prefetch(
    snapshot: Snapshot, names: list[str], *, source_id: str, destination_id: str
) -> tuple[str, ...]:
    """Return the images of the services that a move of `local` volumes interrupts."""
    if not can_prefetch(one_node(snapshot, destination_id)):
        return ()
    services = filter(None, (snapshot.service(task.service_id) for task in tasks_using(snapshot, names, source_id)))
    return tuple(sorted({image for service in services for image in images_after_move(snapshot, service)}))


def discard(snapshot: Snapshot, volume: ManagedVolume, copy_id: str) -> Plan:
    """Have the node delete a retained copy or a snapshot, given by its id or a prefix, or by a snapshot's label."""
    matches = [copy for copy in volume.copies if copy_id and copy.id.startswith(copy_id)]
    snapshots = matching_snapshots(volume, copy_id)
    if not matches and not snapshots:
        raise NotFound(
            f"volume {volume.name} has no {'snapshot or ' if volume.cluster else ''}saved copy {copy_id}",
            remedy=f"`pyswarm volume history {volume.name}` lists its copies. Backups expire only by --backup-keep.",
        )
    if (count := len(matches) + len(snapshots)) > 1:
        raise InvalidArgument(f"{copy_id} is ambiguous: it matches {count} copies", remedy="Use the full ID.")
    if snapshots:
        return cluster_requests.discard_snapshot(snapshot, volume, snapshots[0])
    (copy,) = matches
    # An operation may be reading the copy, or may need it to revert.
    lookup.check_idle(snapshot, volume.name, volume.node_id)
    if copy.state is CopyState.RETIRING and snapshot.node(copy.node_id) is not None:
        raise FailedPrecondition(
            f"cannot discard the copy: node {copy.node_name} has yet to take copy {copy.id} out of use",
            remedy="Try again when the node is up. If it is lost, remove it with `pyswarm node rm` first.",
        )
    discarded = replace(copy, state=CopyState.DISCARDING, retry=JobRetry())
    copies = tuple(discarded if c is copy else c for c in volume.copies)
    return Plan((Update(replace(volume, copies=copies)),), why=f"copy {copy.id} of volume {volume.name} is discarded")


def forget(snapshot: Snapshot, volume: ManagedVolume) -> Plan:
    """Delete a record that nothing depends on."""
    name = volume.name
    if volume.cluster is not None:
        raise FailedPrecondition(
            f"cluster volume {name} cannot exist without its record on the managers, which `volume forget` deletes",
            remedy=f"To delete it with its data, run `pyswarm volume rm {name}`.",
        )
    if snapshot.find(ManagedVolume, volume.id) is None:
        raise NotFound(
            f"volume {name} on node {volume.node_name} has no backups, policy or copies to forget",
            remedy=f"To delete its data, run `pyswarm volume rm --node {volume.node_name} {name}`.",
        )
    lookup.check_idle(snapshot, name, volume.node_id)
    if volume.copies:
        raise FailedPrecondition(
            f"volume {name} has saved copies: {', '.join(copy.id for copy in volume.copies)}",
            remedy=f"Delete each with `pyswarm volume discard {name} ID` first.",
        )
    has_node = snapshot.node(volume.node_id) is not None
    if volume.sealed_by and has_node:
        raise FailedPrecondition(
            f"node {volume.node_name} has yet to make volume {name} usable again after a failed move",
            remedy="Try again when the node is up.",
        )
    if volume.policy.is_from_labels and has_node:
        raise FailedPrecondition(
            f"cannot forget the backup policy: volume {name} has the label {TARGET_LABEL} in a service",
            remedy="Remove the label, or the service, first.",
        )
    if volume.policy.is_default and volume.policy.target and has_node:
        raise FailedPrecondition(
            f"cannot forget volume {name}: a service mounts it, so backup target {volume.policy.target} covers it",
            remedy=f"Remove the service first. To stop backups only, run `pyswarm volume update {name} --backup off`.",
        )
    if volume.former_node_ids and (services := services_using(snapshot, [name], volume.node_id)):
        raise FailedPrecondition(
            f"service {services[0].spec.name} needs the record to find volume {name}, which has changed nodes; "
            "`volume forget` would delete the managers' record of its node",
            remedy=f"Remove the service first. To stop backups only, run `pyswarm volume update {name} --backup off`.",
        )
    return Plan((Delete("volume", volume.id, volume.version),), why=f"volume {name} was forgotten")


def one_operation(snapshot: Snapshot, reference: str) -> VolumeOperation:
    """Return the operation with this id or unique id prefix."""
    if (operation := snapshot.find(VolumeOperation, reference)) is not None:
        return operation
    matches = [op for op in snapshot.all(VolumeOperation) if reference and op.id.startswith(reference)]
    if not matches:
        raise NotFound(
            f"no such volume operation: {reference}",
            remedy="Finished operations are not kept for long. `pyswarm volume history NAME` shows their results.",
        )
    if len(matches) > 1:
        raise InvalidArgument(
            f"{reference} is ambiguous: it matches {len(matches)} operations", remedy="Use the full ID."
        )
    return matches[0]
