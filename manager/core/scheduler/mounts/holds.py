"""Decide which tasks must stop, or may not start, while their volumes are moved or restored (pure).

The orchestrators stop the tasks and replace them at once. The scheduler keeps the replacements pending.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.tasks.servers import shows_server
from pyswarm.common.specs.storage.cluster_volumes import cluster_mounts
from pyswarm.common.specs.storage.volume_options import single_node_volumes
from pyswarm.manager.core.scheduler.mounts.single_node import groups_of
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.task_data import local_volumes, name_on_node
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.cluster_users import is_created
from pyswarm.manager.core.volumes.locations import VolumeLocations
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Revision, Task
from pyswarm.proto.model.reasons import ReasonCode, StateReason
from pyswarm.proto.model.spec import container_images_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import CopyState, ManagedVolume, OperationKind, VolumeOperation

_VERBS = {OperationKind.MOVE: "moved to", OperationKind.CREATE: "created on", OperationKind.FAILOVER: "failed over to"}


class VolumeHold(NamedTuple):
    """No task may use `volume` on `node_ids`. `activity` completes the sentence "volume NAME ..."."""

    volume: str
    node_ids: frozenset[str]
    activity: str
    is_move: bool = False

    @property
    def stop_reason(self) -> StateReason:
        return ReasonCode.STOPPED_FOR_VOLUME.of(volume=self.volume, activity=self.activity)

    @property
    def wait_reason(self) -> StateReason:
        return ReasonCode.VOLUME_OPERATION.of(volume=self.volume, activity=self.activity)


def has_operations(snapshot: Snapshot) -> bool:
    return bool(snapshot.ids_by(VolumeOperation, "running", YES))


def stopping_hold(snapshot: Snapshot, task: Task) -> VolumeHold | None:
    """Return the hold that requires an assigned task to stop, if any."""
    revision = snapshot.revision_of(task)
    if revision is None or not (task.is_live or task.is_draining_connections) or task.state < TaskState.ASSIGNED:
        return None
    for volume in volumes_on_node(revision, task.slot, snapshot.node(task.node_id)):
        for operation in snapshot.found_by(VolumeOperation, "volume", volume):
            if operation.holds_tasks and task.node_id in _nodes_of(operation):
                return hold_of(snapshot, operation, volume)
    for volume in cluster_mounts(revision.task_template, revision.service_name, task.slot):
        if hold := _cluster_hold(snapshot, volume, task.node_id):
            return hold
    return None


def _cluster_hold(snapshot: Snapshot, name: str, node_id: str) -> VolumeHold | None:
    volume = find_cluster_volume(snapshot, name)
    if volume is None or volume.cluster is None:
        return None
    if volume.node_id != node_id:
        return VolumeHold(name, frozenset([node_id]), f"is now on node {volume.node_name}")
    is_drained = volume.cluster.options.get("availability") == "drain"
    return VolumeHold(name, frozenset([node_id]), "has the availability drain") if is_drained else None


def start_holds(
    snapshot: Snapshot, revision: Revision, slot: int, locations: VolumeLocations | None = None
) -> list[VolumeHold]:
    """Return the holds that keep a new task of a slot off some nodes."""
    if not snapshot.count("volume") and not has_operations(snapshot):
        return []

    volumes = local_volumes(revision.task_template, revision.service_name, slot)
    single_node = single_node_volumes(revision.task_template)
    if single_node and has_operations(snapshot):
        locations = locations or VolumeLocations(snapshot)
        if not any(map(locations.of, single_node)):
            # The task would create its volumes on the node that the rest of its group is leaving.
            volumes |= dict.fromkeys(groups_of(locations).of(single_node[0]).data(), False)
    holds = [hold for volume in volumes for hold in _holds_on(snapshot, volume)]
    return [*holds, *_conversion_holds(snapshot, revision, slot)]


def _conversion_holds(snapshot: Snapshot, revision: Revision, slot: int) -> Iterator[VolumeHold]:
    """An old version does not start on what its successor may have converted, until the leader has decided on that."""
    names = [*local_volumes(revision.task_template, revision.service_name, slot)]
    for name in (*names, *cluster_mounts(revision.task_template, revision.service_name, slot)):
        for operation in snapshot.found_by(VolumeOperation, "volume", name):
            is_guard = operation.takes_point and operation.label == revision.service_name
            if not is_guard or container_images_of(revision.task_template) != operation.former_images:
                continue
            if operation.is_ready or converting_tasks(snapshot, operation):
                yield VolumeHold(name, _nodes_of(operation), "may have been converted by a newer version")


def converting_tasks(snapshot: Snapshot, guard: VolumeOperation) -> list[Task]:
    """Return the tasks that may have started since the guard began; none once one has served, whose data stays.

    The node copies the volumes before the first starts, but reports the copy only once it is on disk. By then, that
    task may have failed.
    """
    later = (task for task in tasks_with(snapshot, guard) if task.id not in guard.former_task_ids)
    started = [task for task in later if _may_have_started_container(task)]
    return [] if any(shows_server(task.status) for task in started) else started


def _may_have_started_container(task: Task) -> bool:
    """A node is ahead of its reports, so this is certain only once the task has ended."""
    if task.state.is_terminal:
        return task.status.was_started
    return task.state >= TaskState.ASSIGNED and task.desired_state >= TaskState.RUNNING


def converted_volume_wait(snapshot: Snapshot, revision: Revision, slot: int) -> str:
    """Return why a task may not start on the outdated directory of a converted volume, as after a rollback."""
    if not snapshot.count("volume"):
        return ""
    for name in local_volumes(revision.task_template, revision.service_name, slot):
        volume = find_cluster_volume(snapshot, name)
        if volume is not None and is_created(volume):
            return f"volume {name} is a cluster volume now; update the service to mount it with the driver `cluster`"
    return ""


def volumes_on_node(revision: Revision, slot: int, node: Node | None) -> list[str]:
    """Return the names that a slot's node-local and cluster volumes have on a node."""
    local = local_volumes(revision.task_template, revision.service_name, slot)
    cluster = cluster_mounts(revision.task_template, revision.service_name, slot)
    return [*(name_on_node(name, node) for name in local), *cluster]


def tasks_with(snapshot: Snapshot, operation: VolumeOperation) -> Sequence[Task]:
    """Return the tasks on the operation's node that mount one of its volumes, or did."""
    names, node = {part.name for part in operation.volumes}, snapshot.node(operation.source_node_id)
    return [
        task
        for task in snapshot.tasks_of_node(operation.source_node_id)
        if (revision := snapshot.revision_of(task)) is not None
        if not names.isdisjoint(volumes_on_node(revision, task.slot, node))
    ]


def _holds_on(snapshot: Snapshot, volume: str) -> Iterator[VolumeHold]:
    if ".Node." in volume:
        yield from _holds_by_expanded_name(snapshot, volume)
    yield from _operation_holds(snapshot, volume)
    yield from _retiring_copy_holds(snapshot, volume)


def _holds_by_expanded_name(snapshot: Snapshot, volume: str) -> Iterator[VolumeHold]:
    """Operations know a volume with a node's placeholder only by the name that it has on their destination."""
    for operation in snapshot.found_by(VolumeOperation, "running", YES):
        name = name_on_node(volume, snapshot.node(operation.destination_node_id))
        if operation.holds_tasks and any(affected.name == name for affected in operation.volumes):
            yield hold_of(snapshot, operation, name)


def _operation_holds(snapshot: Snapshot, volume: str) -> Iterator[VolumeHold]:
    for operation in snapshot.found_by(VolumeOperation, "volume", volume):
        # A restore to another node, or under a new name, has no data there yet: a task would get an empty volume.
        is_restoring_elsewhere = (
            operation.kind is OperationKind.RESTORE and operation.source_node_id != operation.destination_node_id
        )
        if operation.holds_tasks:
            yield hold_of(snapshot, operation, volume)
        elif is_restoring_elsewhere:
            yield hold_of(snapshot, operation, volume)._replace(node_ids=frozenset([operation.destination_node_id]))


def _retiring_copy_holds(snapshot: Snapshot, volume: str) -> Iterator[VolumeHold]:
    """The outdated data of a retiring copy still has the volume's name on its node."""
    for record in snapshot.found_by(ManagedVolume, "volume", volume):
        for copy in record.copies:
            if copy.state is not CopyState.RETIRING or copy.node_id == record.node_id:
                continue
            node = snapshot.node(copy.node_id)
            if node is not None and not is_lost(node):  # a lost node gets no tasks anyway
                activity = f"is being taken out of use on node {node_name(node)} (copy {copy.id})"
                yield VolumeHold(volume, frozenset([node.id]), activity)


def hold_of(snapshot: Snapshot, operation: VolumeOperation, volume: str) -> VolumeHold:
    name = name_of_node(snapshot, operation.destination_node_id)
    verb = "converted on" if operation.is_conversion else _VERBS.get(operation.kind, "restored on")
    activity = f"is being {verb} node {name} (operation {operation.id})"
    return VolumeHold(volume, _nodes_of(operation), activity, is_move=operation.kind is OperationKind.MOVE)


def _nodes_of(operation: VolumeOperation) -> frozenset[str]:
    return frozenset(filter(None, (operation.source_node_id, operation.destination_node_id)))
