"""Explain cluster volumes for `why` and `stack plan`, by running the leader's own decision functions (pure)."""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.manager.api.explain.explanation import Explanation, explained_tasks
from pyswarm.manager.api.explain.verdicts import NodeGroup, node_groups, remedies
from pyswarm.manager.api.explain.volume_waits import TASKS_MAX, volume_node_groups
from pyswarm.manager.core.scheduler.affinity import affinity_filter_for
from pyswarm.manager.core.scheduler.mounts.cluster_placement import ClusterPlacement, VolumeWait
from pyswarm.manager.core.scheduler.mounts.destination import VolumeNode
from pyswarm.manager.core.scheduler.mounts.holds import hold_of
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.tasks.names import name_of_node, node_removal_commands
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.prefetch import awaits_scheduler
from pyswarm.manager.core.tasks.task_data import data_node
from pyswarm.manager.core.volumes.cluster_state import cluster_of, find_cluster_volume, has_failed_primary, with_cluster
from pyswarm.manager.core.volumes.cluster_users import cluster_volumes_of, failed_operations, is_created
from pyswarm.manager.core.volumes.data_sources import is_unusable, recovery_steps
from pyswarm.manager.core.volumes.locations import NAMES_MAX, reattach_command
from pyswarm.manager.core.volumes.records import record_for
from pyswarm.manager.features.volumes.automatic_moves import move_reason, plan_automatic_moves
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.standbys import cluster_set
from pyswarm.manager.features.volumes.cluster.sync_nodes import pair_refusal
from pyswarm.manager.features.volumes.cluster.sync_status import ONE_COPY, sync_state
from pyswarm.manager.features.volumes.cluster.takeovers import why_not_automatic
from pyswarm.manager.features.volumes.cluster_nodes import ClusterNodes
from pyswarm.manager.features.volumes.provisioning import plan_provisioning
from pyswarm.manager.features.volumes.sets import nodes_with_volume
from pyswarm.manager.hidden_names import mask_volume_error
from pyswarm.manager.store.changes import Change, Create, NewId, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Revision, Service, Task
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import ManagedVolume, OperationKind, VolumeOperation


class VolumeExplanation(NamedTuple):
    facts: list[str]
    groups: tuple[NodeGroup, ...]
    advice: tuple[str, ...]


def with_cluster_volume_facts(
    snapshot: Snapshot, explanation: Explanation, _now: float, pools: PoolReports
) -> Explanation:
    """The remedies come first, because they are ordered so that the first one loses no data."""
    revision, tasks = explained_tasks(snapshot, explanation)
    if revision is None or not has_cluster_mount(revision.task_template):
        return explanation
    facts, groups, advice = explain_cluster_volumes(snapshot, revision, tasks, pools)
    remedies = tuple(dict.fromkeys((*advice, *explanation.remedies)))
    return replace(explanation, facts=(*explanation.facts, *facts), groups=groups, remedies=remedies)


def explain_cluster_volumes(
    snapshot: Snapshot, revision: Revision, tasks: Sequence[Task], pools: PoolReports
) -> VolumeExplanation:
    """Explain where the volumes of the live tasks are, and what the pending tasks are waiting for."""
    live = sorted((task for task in tasks if task.is_live), key=lambda task: (task.state, task.slot))
    sample = live[:TASKS_MAX]
    nodes = ClusterNodes(snapshot, available_bytes=pools.available_bytes(), used_bytes=pools.used_bytes(snapshot))
    facts = [fact for volume in _volumes_of(snapshot, sample) for fact in _facts(snapshot, nodes, volume, pools)]

    waiting = [task for task in sample if task.state is TaskState.PENDING and awaits_scheduler(task)]
    if not waiting:
        return VolumeExplanation(facts, (), ())

    waits = _volume_waits(snapshot, revision, waiting)
    advice = [step for wait in waits for step in _remedies(snapshot, wait)]

    # The usual remedies for refused nodes do not help a task whose data is unusable or on several nodes.
    groups = _candidate_groups(snapshot, revision, _volumes_of(snapshot, waiting))
    is_about_data = any(wait.unusable is not None or wait.apart is not None for wait in waits)
    if groups and not is_about_data and all(map(_is_refused, groups)):
        advice += remedies(snapshot, revision, groups)
    return VolumeExplanation(facts, groups, tuple(dict.fromkeys(filter(None, advice))))


def _volume_waits(snapshot: Snapshot, revision: Revision, tasks: Sequence[Task]) -> list[VolumeWait]:
    """Return the scheduler's reason for each task that waits for its volumes."""
    table = NodeTable(snapshot)
    placement = ClusterPlacement(snapshot, revision, table, affinity_filter_for(snapshot, revision, table))
    return [wait for wait in map(placement.node_or_wait, tasks) if isinstance(wait, VolumeWait)]


def _candidate_groups(
    snapshot: Snapshot, revision: Revision, volumes: Sequence[ManagedVolume]
) -> tuple[NodeGroup, ...]:
    """Judge the volumes' nodes, or all nodes if no volume has one yet. No node is judged during an operation."""
    if any(snapshot.ids_by(VolumeOperation, "volume", volume.name) for volume in volumes):
        return ()
    volume_nodes = [VolumeNode(volume.node_id) for volume in volumes if volume.node_id]
    if volume_nodes:
        return volume_node_groups(snapshot, revision, volume_nodes)
    return node_groups(snapshot, revision)


def _is_refused(group: NodeGroup) -> bool:
    return any(verdict.refusal for verdict in group.verdicts)


def simulated_operations(snapshot: Snapshot, services: Sequence[Service], now: float, new_id: NewId) -> list[Change]:
    """Return the leader's next changes to cluster volumes, with creations and moves that succeed at once."""
    if not any(has_cluster_mount(service.spec.task_template) for service in services):
        return []
    changes = plan_provisioning(snapshot, now=now, new_id=new_id).changes
    changes = changes or plan_automatic_moves(snapshot, now=now, new_id=new_id).changes

    results: list[Change] = []
    for change in changes:
        if isinstance(change, Create) and isinstance(change.object, VolumeOperation):
            results += _simulated_success(snapshot, change.object)
    return results or list(changes)


def _simulated_success(snapshot: Snapshot, operation: VolumeOperation) -> Iterator[Change]:
    """Put the operation's volumes on its destination, in a new epoch."""
    node = snapshot.node(operation.destination_node_id)
    if node is None:
        return
    for part in operation.volumes:
        if (volume := find_cluster_volume(snapshot, part.name)) is not None:
            volume = with_cluster(volume, epoch=cluster_of(volume).epoch + 1)
            yield Update(replace(volume, node_id=node.id, node_name=node_name(node)))


def _remedies(snapshot: Snapshot, wait: VolumeWait) -> Sequence[str]:
    if wait.unusable is not None:
        return recovery_steps(snapshot, wait.unusable)
    if wait.apart is None:
        return (wait.remedy,)

    name, destination = wait.apart
    records = (record_for(snapshot, name, id, node) for id, node in nodes_with_volume(snapshot, name).items())
    unusable = next((record for record in records if is_unusable(snapshot, record)), None)
    if unusable is None:
        return (f"Run `pyswarm volume move {name} --to {destination}`.",)

    steps = recovery_steps(snapshot, unusable)
    is_on_lost_node = unusable.cluster is None and is_lost(data_node(snapshot, unusable.node_id))
    return (*steps, _start_empty_step(snapshot, unusable, destination)) if is_on_lost_node else steps


def _start_empty_step(snapshot: Snapshot, volume: ManagedVolume, destination: str) -> str:
    """Return how to give up a lost node's `local` volume. A service with a cluster volume has no policy `empty`."""
    start_empty = (
        f"start the volume empty: run `{reattach_command(volume.node_id, destination)}`, "
        f"then `pyswarm volume create {volume.name}` on node {destination}."
    )
    node = data_node(snapshot, volume.node_id)
    if node is None:
        return f"If the data of {volume.name} is not needed, {start_empty}"

    # Without --force, the removal is refused if the node is back, or still has a cluster volume.
    return (
        f"If the data of {volume.name} is not needed and node {node_name(node)} is off for good, remove the node: "
        f"{node_removal_commands(node, node.id)}. Then {start_empty}"
    )


def _volumes_of(snapshot: Snapshot, tasks: Sequence[Task]) -> list[ManagedVolume]:
    names = dict.fromkeys(name for task in tasks for name in cluster_volumes_of(snapshot, task))
    return list(filter(None, (find_cluster_volume(snapshot, name) for name in names)))


def _facts(snapshot: Snapshot, nodes: ClusterNodes, volume: ManagedVolume, pools: PoolReports) -> Iterator[str]:
    if is_created(volume):
        yield f"{_subject(volume)} is on node {volume.node_name}"
    yield from _sync_facts(snapshot, nodes, volume, pools)

    operations = snapshot.found_by(VolumeOperation, "volume", volume.name)
    for operation in operations:
        if operation.holds_tasks or operation.kind is OperationKind.MOVE:
            yield f"{_subject(volume)} {hold_of(snapshot, operation, volume.name).activity}"
    if not operations:
        yield from _placement_facts(snapshot, nodes, volume)


def _sync_facts(snapshot: Snapshot, nodes: ClusterNodes, volume: ManagedVolume, pools: PoolReports) -> Iterator[str]:
    """Yield the state of a synchronous standby, and why it would not or does not take over."""
    state = sync_state(snapshot, volume, pools)
    if not state:
        return

    subject = _subject(volume)
    standby_id = cluster_of(volume).standby_node_id
    if state == ONE_COPY:
        obstacles = "" if standby_id else _obstacles(snapshot, nodes, [volume])
        yield f"{subject} has {ONE_COPY}{obstacles}"
    else:
        yield f"the standby of {subject} on node {name_of_node(snapshot, standby_id)} is {state}"

    if refusal := pair_refusal(snapshot, volume):
        yield f"{subject} may not survive the loss of a node, because {refusal}"

    is_idle = not snapshot.ids_by(VolumeOperation, "volume", volume.name)
    if is_idle and has_failed_primary(snapshot, volume):
        volumes = cluster_set(snapshot, volume, nodes.users)
        if obstacle := why_not_automatic(snapshot, volumes, pools):
            yield f"{subject} does not fail over: {obstacle}"


def _placement_facts(snapshot: Snapshot, nodes: ClusterNodes, volume: ManagedVolume) -> Iterator[str]:
    """Yield why a volume without an operation has no node yet, or has yet to leave its node."""
    subject = _subject(volume)
    node = snapshot.node(volume.node_id)
    volumes = [record for record in nodes.records_of_set(volume.name) if record.node_id == volume.node_id]
    if not volume.node_id:
        yield f"{subject} has no node yet{_obstacles(snapshot, nodes, volumes)}"
    elif node is not None and not is_lost(node):
        reason = move_reason(snapshot, nodes, node, volumes)
        if reason:
            when = _obstacles(snapshot, nodes, volumes) or ", when other moves and its service's other tasks allow it"
            yield f"{subject} is to be moved ({reason}){when}"

    if failures := failed_operations(snapshot, OperationKind.MOVE).get(volume.id):
        yield f"the last move of {subject} failed: {mask_volume_error(failures[-1].error)}"


def _subject(volume: ManagedVolume) -> str:
    return f"cluster volume {volume.name}"


def _obstacles(snapshot: Snapshot, nodes: ClusterNodes, volumes: Sequence[ManagedVolume]) -> str:
    """Return the end of a sentence that says why no other node can take the volumes, or "" if one can."""
    if nodes.choose(volumes) is not None:
        return ""
    others: Iterator[Node] = (node for node in snapshot.nodes() if node.id != volumes[0].node_id)
    reasons = "; ".join(nodes.refusal(volumes, node) for node in islice(others, NAMES_MAX))
    return f", and no node can take it: {reasons or 'there is no other node'}"
