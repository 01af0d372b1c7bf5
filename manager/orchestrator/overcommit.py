"""Evict tasks from a node whose resources have shrunk below its reservations (pure).

Reservations are checked when a task is placed, but a node may shrink afterwards: less memory, or a GPU taken out. Tasks
that no longer fit are moved as by a rebalance, the lowest priority and the newest first. Every kind of resource is
checked for every task (swarm mistake 38). Tasks of global services and jobs, and those with data on the node, stay
because they can run nowhere else. The node's total counts, not its allocatable resources, so tasks that were placed
before an agent began to reserve some for the system keep running.
"""

from msgspec.structs import replace

from pyswarm.manager.scheduler.generic import Pieces
from pyswarm.manager.scheduler.home import stays_with_its_data
from pyswarm.manager.scheduler.node_info import holds_resources
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Move, Node, Revision, Task
from pyswarm.proto.model.resources import NO_RESOURCES, Resources
from pyswarm.proto.model.states import TaskState


def relieve(seen: Snapshot, node: Node, *, now: float) -> Plan:
    """Return the plan that marks the tasks that no longer fit the node to be moved."""
    held = [
        (t, r) for t in seen.tasks_of_node(node.id) if holds_resources(t) and (r := seen.revision_of(t)) is not None
    ]
    held.sort(key=lambda one: (-one[1].task_template.placement.priority, one[0].created_at, one[0].id))
    free, pieces = node.description.resources, Pieces(node.description.resources.generic)
    surplus: list[Task] = []
    for task, revision in held:
        wanted = revision.task_template.resources.reservations
        if wanted == NO_RESOURCES:
            continue
        if _fits(wanted, free, has_pids=bool(node.description.resources.pids)) and pieces.hold(task.assigned_generic):
            free -= wanted
            pieces.take(task.assigned_generic)
        elif _can_be_moved(seen, task, revision):
            surplus.append(task)
    why = f"node {node.description.hostname or node.id} has less than is reserved on it (index {node.version})"
    marks = tuple(Update(replace(task, move=Move(why, now))) for task in surplus)
    return Plan(marks, why=why if marks else "")


def _fits(wanted: Resources, free: Resources, *, has_pids: bool) -> bool:
    return (
        wanted.nano_cpus <= max(0, free.nano_cpus)
        and wanted.memory_bytes <= max(0, free.memory_bytes)
        and not (has_pids and wanted.pids > max(0, free.pids))
    )


def _can_be_moved(seen: Snapshot, task: Task, revision: Revision) -> bool:
    service = seen.service(revision.service_id)
    is_replicated = service is not None and service.spec.mode.replicated is not None
    can_move = is_replicated and not stays_with_its_data(seen, service)
    return can_move and task.is_live and task.state is TaskState.RUNNING and task.move is None
