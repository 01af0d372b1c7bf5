"""Evict tasks from a node whose resources have shrunk below its reservations (pure).

Reservations are checked when a task is placed, but a node may shrink afterwards: less memory, or a GPU taken out. Tasks
that no longer fit are moved as by a rebalance, the lowest priority and the newest first. Every kind of resource is
checked for every task (swarm-pitfalls.md, 38). Tasks of global services and jobs, and those with data on the node, stay
because they can run nowhere else. The node's total counts, not its allocatable resources, so tasks that were placed
before an agent began to reserve some for the system keep running.
"""

from msgspec.structs import replace

from pyswarm.common.rules.host_folders import has_created_folder
from pyswarm.common.specs.cluster_volumes import has_cluster_mount
from pyswarm.manager.core.scheduler.generic_resources import GenericResourcePool
from pyswarm.manager.core.tasks.rooms import holds_resources
from pyswarm.manager.core.volumes.locations import is_pinned_to_data
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Move, Node, Revision, Task
from pyswarm.proto.model.resources import NO_RESOURCES, Resources
from pyswarm.proto.model.spec import reservations_of
from pyswarm.proto.model.states import TaskState


def evict_overcommitted(snapshot: Snapshot, node: Node, *, now: float) -> Plan:
    """Return the plan that marks the tasks that no longer fit the node to be moved."""
    assigned = [
        (t, r)
        for t in snapshot.tasks_of_node(node.id)
        if holds_resources(t) and (r := snapshot.revision_of(t)) is not None
    ]
    assigned.sort(key=lambda pair: (-pair[1].task_template.placement.priority, pair[0].created_at, pair[0].id))
    free, generic = node.description.resources, GenericResourcePool(node.description.resources.generic)
    surplus: list[Task] = []
    for task, revision in assigned:
        reserved = reservations_of(revision.task_template)
        if reserved == NO_RESOURCES:
            continue
        fits = _fits(reserved, free, has_pids=bool(node.description.resources.pids))
        if fits and generic.are_free(task.assigned_generic):
            free -= reserved
            generic.take(task.assigned_generic)
        elif _can_be_moved(snapshot, task, revision):
            surplus.append(task)
    why = f"node {node.description.hostname or node.id} has less than is reserved on it (index {node.version})"
    marks = tuple(Update(replace(task, move=Move(why, now))) for task in surplus)
    return Plan(marks, why=why if marks else "")


def _fits(reserved: Resources, free: Resources, *, has_pids: bool) -> bool:
    return (
        reserved.nano_cpus <= max(0, free.nano_cpus)
        and reserved.memory_bytes <= max(0, free.memory_bytes)
        and not (has_pids and reserved.pids > max(0, free.pids))
    )


def _can_be_moved(snapshot: Snapshot, task: Task, revision: Revision) -> bool:
    service = snapshot.service(revision.service_id)
    is_replicated = service is not None and service.spec.mode.replicated is not None
    can_move = (
        is_replicated and not is_pinned_to_data(snapshot, service) and not has_cluster_mount(revision.task_template)
    )
    return (
        can_move
        and not has_created_folder(task)
        and task.is_live
        and task.state is TaskState.RUNNING
        and task.move is None
    )
