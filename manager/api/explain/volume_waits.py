"""Remedies for tasks that wait for the node that has their volumes (pure).

These tasks cannot run on any other node, so what other nodes would need is not reported.
"""

from collections.abc import Iterable, Sequence
from itertools import islice

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.tasks.task_waits import lost_volumes, waits_for_volume_operation
from pyswarm.common.specs.storage.failover import failover_advice
from pyswarm.common.specs.storage.volume_options import single_node_volumes
from pyswarm.manager.api.explain.verdicts import NodeGroup, node_groups, remedies
from pyswarm.manager.core.scheduler.mounts.destination import (
    Destination,
    VolumeNode,
    awaited_destination,
    awaited_volume_nodes_of,
    merge_by_node,
    move_command,
)
from pyswarm.manager.core.scheduler.mounts.holds import start_holds
from pyswarm.manager.core.tasks.names import node_reference, node_removal_commands
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.sole_writers import unconfirmed_writers
from pyswarm.manager.core.volumes.data_sources import recovery_steps
from pyswarm.manager.core.volumes.inventories import awaited_nodes, inventory_remedies, may_be_elsewhere
from pyswarm.manager.core.volumes.locations import VolumeLocations
from pyswarm.manager.core.volumes.records import record_for
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import TaskState

TASKS_MAX = 20
"""How many tasks of a service are examined. The others seldom wait for a different reason."""


def awaited_volume_nodes(snapshot: Snapshot, tasks: Iterable[Task]) -> tuple[VolumeNode, ...]:
    """Return the nodes that `tasks` wait for because their data is there."""
    sample, locations = islice(tasks, TASKS_MAX), VolumeLocations(snapshot)
    by_node = merge_by_node(node for task in sample for node in awaited_volume_nodes_of(snapshot, task, locations))
    return tuple(by_node[id] for id in sorted(by_node))


def unreported_node_remedies(snapshot: Snapshot, revision: Revision, tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return what can be done if `tasks` wait for the inventories of nodes."""
    locations = VolumeLocations(snapshot)
    nodes = max((awaited_nodes(locations, task, revision) for task in islice(tasks, TASKS_MAX)), key=len, default=())
    return tuple(inventory_remedies(snapshot, nodes))


def operation_remedies(snapshot: Snapshot, revision: Revision, tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return what can be done about the volume operations that `tasks` wait for; nothing if they wait for none."""
    held = islice(filter(waits_for_volume_operation, tasks), TASKS_MAX)
    volumes = sorted({hold.volume for task in held for hold in start_holds(snapshot, revision, task.slot)})
    return tuple(
        f"It starts when the operation on volume {volume} has ended. Follow it with `pyswarm volume history {volume}`, "
        f"or stop it with `pyswarm volume cancel {volume}`."
        for volume in volumes
    )


def single_node_remedies(snapshot: Snapshot, revision: Revision, tasks: Sequence[Task]) -> tuple[str, ...]:
    """Return what can be done if `tasks` wait because volumes that must be on one node are on several."""
    destination = awaited_destination(snapshot, tasks[0], VolumeLocations(snapshot)) if tasks else Destination()
    must_be_on_one_node = destination.duplicate or single_node_volumes(revision.task_template)
    return split_remedies(snapshot, destination) if must_be_on_one_node else ()


def split_remedies(snapshot: Snapshot, destination: Destination) -> tuple[str, ...]:
    """Return the ways to bring a group's volumes together. Those on a lost node must be recovered first."""
    if destination.duplicate:
        return (
            f"Choose the copy of volume {destination.duplicate} to use: give one of its services the constraint "
            "node.id==ID. The other copies stay on their nodes; `pyswarm volume ls --nodes` shows their sizes.",
        )
    if not destination.split or any(is_lost(snapshot.node(node.node_id)) for node in destination.volume_nodes):
        return ()
    first, *others = destination.volume_nodes
    target = node_reference(snapshot, first.node_id)
    commands = ", ".join(f"`pyswarm volume move {node.volumes[0]} --to {target}`" for node in others)
    return (f"Move the volumes to one node, which keeps their data: {commands}.",)


def volume_node_groups(
    snapshot: Snapshot, revision: Revision, volume_nodes: Iterable[VolumeNode]
) -> tuple[NodeGroup, ...]:
    """Return the filters' verdicts on these nodes only."""
    names = {node_reference(snapshot, volume_node.node_id) for volume_node in volume_nodes}
    groups = [NodeGroup(tuple(n for n in g.nodes if n in names), g.verdicts) for g in node_groups(snapshot, revision)]
    return tuple(group for group in groups if group.nodes)


def data_remedies(snapshot: Snapshot, revision: Revision, volume_nodes: Sequence[VolumeNode]) -> tuple[str, ...]:
    """Return the ways to let the tasks reach their data, and the way to start them without it."""
    service = revision.service_name
    lost = [node for node in volume_nodes if is_lost(snapshot.node(node.node_id))]
    present = [node for node in volume_nodes if node not in lost]
    advice = [step for node in lost for step in volume_recovery_steps(snapshot, node)]
    for group in volume_node_groups(snapshot, revision, present):
        advice += remedies(snapshot, revision, (group,))
    advice += [f"Move its volumes to another node, and it follows them: `{move_command(node)}`." for node in present]
    if not any(may_be_elsewhere(snapshot, volume, node.node_id) for node in lost for volume in node.volumes):
        advice.append(
            f"If that data is not needed, start the task elsewhere with empty volumes: {failover_advice(service)}."
        )
    return tuple(dict.fromkeys(advice))


def volume_recovery_steps(snapshot: Snapshot, volume_node: VolumeNode) -> tuple[str, ...]:
    """Return the ways to continue with each `local` volume whose data cannot be used, safest first."""
    records = (record_for(snapshot, volume, volume_node.node_id, volume_node.name) for volume in volume_node.volumes)
    return tuple(dict.fromkeys(step for record in records for step in recovery_steps(snapshot, record)))


def lost_writer_remedies(snapshot: Snapshot, tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return the step for each down node that may still write the storage that `tasks` wait for.

    It comes before all others: a restore, a constraint or an empty volume does not end this wait.
    """
    names = {name for task in tasks for name in _lost_writer_nodes(snapshot, task)}
    if not names:
        return ()

    # The reason has only the host name, which the machine that replaces a lost one often has too.
    lost = (node for node in snapshot.nodes() if is_lost(node) and node_name(node) in names)
    advice = []
    for node in islice((node for node in lost if snapshot.tasks_of_node(node.id)), TASKS_MAX):
        name = node_reference(snapshot, node.id)
        advice.append(
            f"Node {name} is down, but may still write the storage, so no other node gets the task. Bring it back, "
            f"or if that machine is off for good, remove it first: {node_removal_commands(node, name, force=True)}."
        )
    return tuple(advice)


def second_writer_remedies(snapshot: Snapshot, tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return the way to stop waiting for a lost writer, which is the last resort. An exclusive mount always waits."""
    for task in tasks:
        revision = snapshot.revision_of(task) if _lost_writer_nodes(snapshot, task) else None
        if revision is not None and not any(mount.exclusive for mount in mounts_of(revision.task_template)):
            advice = failover_advice(revision.service_name)
            return (f"If two tasks may write that storage at once, let it fail over without waiting: {advice}.",)
    return ()


def _lost_writer_nodes(snapshot: Snapshot, task: Task) -> list[str]:
    """Return the names of the lost nodes whose tasks `task` waits for, before or after it has got its own node."""
    if not task.is_live:
        return []
    if task.state is TaskState.PENDING:
        reason = known_reason(task.status.reason)
        return [reason.args["node"]] if reason.code == ReasonCode.WRITER_DOWN else []

    service = snapshot.service(task.service_id)
    if service is None or task.desired_state is not TaskState.READY:
        return []
    writers = unconfirmed_writers(snapshot, service, task, snapshot.tasks_of_service(service.id))
    nodes = filter(None, (snapshot.node(writer.node_id) for writer in writers))
    return [node_name(node) for node in nodes if is_lost(node)]


def lost_volume_remedies(snapshot: Snapshot, tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return what can be done about the volumes that the nodes of `tasks` no longer have."""
    lost = (VolumeNode(task.node_id, volumes=(name,)) for task in tasks for name in lost_volumes(task))
    return tuple(dict.fromkeys(s for node in islice(lost, TASKS_MAX) for s in volume_recovery_steps(snapshot, node)))
