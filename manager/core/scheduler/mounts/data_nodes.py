"""Book a task on a node that has its data, or say why it waits for that node (pure except for the `NodeTable`).

A task that went elsewhere would find an empty or stale volume. So it waits if the node does not take it, unless its
service always fails over. destination.py finds the nodes.
"""

from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.scheduler.filters import READY, is_ready, refusal
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.mounts.destination import (
    Destination,
    VolumeNode,
    duplicate_text,
    locations_text,
    move_command,
)
from pyswarm.manager.core.scheduler.node_info import NodeInfo, Rank
from pyswarm.manager.core.tasks.conditions import severity_of
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.prefetch import pulled_node_id
from pyswarm.manager.core.tasks.rooms import holds_resources
from pyswarm.manager.core.volumes.locations import (
    waits_for_data,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.conditions import Severity
from pyswarm.proto.model.data_locations import StorageKind
from pyswarm.proto.model.objects import Node, Revision, Task
from pyswarm.proto.model.reasons import ReasonCode, StateReason
from pyswarm.proto.model.spec import reservations_of
from pyswarm.proto.model.states import Availability, NodeState, TaskState

STILL_STOPPING = "is still stopping the previous task"


def place_with_data(task: Task, destination: Destination, group: PlacementGroup) -> PlacementResult | None:
    """Book the task on a node with its data, or return why it waits. Return None if it may go to any node."""
    snapshot = group.snapshot
    revision = group.revision
    must_wait = destination.is_required and waits_for_data(snapshot.service(revision.service_id))
    volume_nodes = destination.volume_nodes
    if not volume_nodes:
        return None
    if not must_wait and _is_moving_off(task, volume_nodes[0].node_id, group):
        return None

    if destination.duplicate:
        problem = duplicate_text(destination, revision.task_template)
        return task, "", f"{problem}; choose the copy with a constraint: node.id==ID"
    if destination.split and must_wait:
        return task, "", _split_volumes_wait(destination, group)

    refusals: list[str] = []
    usable: list[NodeInfo] = []
    for volume_node in volume_nodes:
        if reason := data_node_refusal(task, volume_node, group):
            refusals.append(reason)
        else:
            usable.append(group.table.infos[volume_node.node_id])

    if usable:
        return group.book(task, min(usable, key=lambda info: node_rank(task, info, group)))
    if must_wait:
        return task, "", _data_node_wait(volume_nodes[0], refusals[0], group)
    return None


def _split_volumes_wait(destination: Destination, group: PlacementGroup) -> str:
    """Return why a task waits whose volumes are on different nodes. The remedy is for a lost node, if there is one."""
    assert destination.split is not None
    snapshot = group.snapshot
    lost_nodes = (entry for entry in destination.volume_nodes if is_lost(snapshot.node(entry.node_id)))
    stranded = next(lost_nodes, destination.volume_nodes[0])

    problem = f"no node has all of its volumes ({locations_text(destination.split)})"
    return f"{problem}; {_remedy(snapshot, stranded, group.revision)}"


def _data_node_wait(volume_node: VolumeNode, obstacle: str, group: PlacementGroup) -> StateReason:
    """Return why a task waits for the node with its data. `obstacle` is the result of `data_node_refusal`."""
    name = volume_node.name or volume_node.node_id
    info = group.table.infos.get(volume_node.node_id)

    if info is not None and is_ready(info) and group.affinity_filter is not None:
        mount_refusal = group.affinity_filter.mount_refusal(info)
        if mount_refusal:
            return ReasonCode.DATA_NODE.of(node=name, data=f"its volumes: {mount_refusal}")

    data = f"its volumes and {obstacle}"
    if info is not None and _may_recover(info.node, group.revision):
        data += f"; it starts once the node has recovered (see `pyswarm why {node_name(info.node)}`)"
    elif obstacle != STILL_STOPPING:
        data += f"; {_remedy(group.snapshot, volume_node, group.revision)}"
    return ReasonCode.DATA_NODE.of(node=name, data=data)


def place_with_former_volumes(task: Task, group: PlacementGroup) -> PlacementResult | None:
    """Prefer the node of a slot's former volumes for its new ones, so that a later version can mount both."""
    locations, revision = group.table.writers.locations(group.snapshot), group.revision
    for storage in locations.of_service(revision.service_name).get(task.slot, ()):
        copy = locations.of_slot(revision.service_name, task.slot, storage)
        if copy is None or storage.kind is not StorageKind.VOLUME:
            continue
        info = group.table.infos.get(copy.node_id)
        if info is not None and not info.has_failed_start(revision.id, group.now):
            return place_with_data(task, Destination((VolumeNode(copy.node_id),), is_required=False), group)
    return None


def data_node_refusal(task: Task, volume_node: VolumeNode, group: PlacementGroup) -> str:
    """Return why a task cannot run on the node with its data, or "" if it can. It completes "the node ..."."""
    info = group.table.infos.get(volume_node.node_id)
    if info is None:
        return "was removed from the cluster"

    stopping = _stopping_predecessor(task, volume_node.node_id, group)
    reason = _refusal_without(stopping, info, group)
    if reason == READY[0]:
        return unready_state(info.node)
    if reason:
        return f"does not take it ({reason})"

    if stopping is None:
        return ""
    if task.desired_state >= TaskState.RUNNING:
        # The old task was lost with its node and may still be running there. Two tasks must never use the same data.
        return STILL_STOPPING
    if reservations_of(group.revision.task_template).generic:
        return STILL_STOPPING  # named devices are assigned with the node, and the old task still has them
    return ""


def _stopping_predecessor(task: Task, node_id: str, group: PlacementGroup) -> Task | None:
    predecessor = _predecessor(task, node_id, group)
    is_stopping = predecessor is not None and holds_resources(predecessor) and not predecessor.is_wanted
    return predecessor if is_stopping else None


def _refusal_without(stopping: Task | None, info: NodeInfo, group: PlacementGroup) -> str:
    """Return the filters' refusal. The new task starts only after the `stopping` one, so it may use its capacity."""
    old_revision = None if stopping is None else group.snapshot.revision_of(stopping)
    if stopping is None or old_revision is None:
        return refusal(info, group.revision, group.affinity_filter, is_bound_to_node=True)

    group.table.take_off_node(stopping, old_revision)
    reason = refusal(info, group.revision, group.affinity_filter, is_bound_to_node=True)
    group.table.put_back(stopping, old_revision)
    return reason


def node_rank(task: Task, info: NodeInfo, group: PlacementGroup) -> tuple[bool, bool, Rank]:
    """Return a sort key: nodes without a condition first, then the one that pulled the images, then the usual order."""
    is_impaired = info.node.id in group.table.impaired
    must_pull = info.node.id != pulled_node_id(task)
    return is_impaired, must_pull, info.rank(group.revision.service_id, group.revision.id, group.now)


def unready_state(node: Node) -> str:
    """Return the end of the sentence "the node ..." for a node that takes no new tasks."""
    if node.spec.availability is not Availability.ACTIVE:
        return "is drained" if node.spec.availability is Availability.DRAIN else "is paused"
    return f"is {node.status.state.name.lower()}"


def _may_recover(node: Node, revision: Revision) -> bool:
    """Whether the node is reconnecting or has a condition. Both are usual for some seconds after a restart."""
    if node.spec.availability is not Availability.ACTIVE or is_lost(node):
        return False
    has_condition = severity_of(node, revision.task_template.networks) > Severity.DEGRADED
    return has_condition or node.status.state is not NodeState.READY


def _remedy(snapshot: Snapshot, volume_node: VolumeNode, revision: Revision) -> str:
    """Return what the operator can do. `pyswarm why` ranks the options, as a task's message would become stale."""
    if is_lost(snapshot.node(volume_node.node_id)):
        return ways_to_continue(revision)
    return f"to keep them, run `{move_command(volume_node)}`"


def ways_to_continue(revision: Revision) -> str:
    """`compose run` removes a job that does not start, so the user is sent to the service that it was made from."""
    one_off = revision.task_template.one_off
    name = one_off.service if one_off is not None and one_off.service else revision.service_name
    return f"`pyswarm why {name}` lists the ways to continue, safest first"


def _is_moving_off(task: Task, node_id: str, group: PlacementGroup) -> bool:
    predecessor = _predecessor(task, node_id, group)
    return predecessor is not None and predecessor.move is not None


def _predecessor(task: Task, node_id: str, group: PlacementGroup) -> Task | None:
    return group.table.writers.locations(group.snapshot).predecessor_on(task.service_id, task.slot, node_id)
