"""Whether a task may be on its node at all: availability, liveness and constraints (pure).

Used by the orchestrators (is a task lost, is a node eligible) and by the scheduler's filters, so that they never
disagree.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from pyswarm.manager.core.tasks.conditions import cannot_have_started
from pyswarm.manager.core.tasks.constraints import satisfies as satisfies
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.reasons import ReasonCode, Why
from pyswarm.proto.model.spec import Placement
from pyswarm.proto.model.states import Availability, NodeState, TaskState

# Looked up once: these are read for every task of a service that is reconciled, and an enum member lookup takes 50 ns.
_LOST: Final = (NodeState.DOWN, NodeState.DISCONNECTED)
_DRAIN: Final = Availability.DRAIN


def is_lost(node: Node | None) -> bool:
    """Whether the node's tasks must be presumed dead: it was removed, or the dispatcher marked it down."""
    return node is None or node.status.state in _LOST


def has_stopping_task(snapshot: Snapshot, tasks: Iterable[Task]) -> bool:
    """Whether one of a slot's stopping tasks may still run, in which case its work must not be started again."""
    return any(blocks_replacement(snapshot, task) for task in tasks)


def blocks_replacement(snapshot: Snapshot, task: Task) -> bool:
    """Whether a task must end before its replacement starts. A task that is only draining connections need not."""
    return is_stopping(snapshot, task) and not task.is_draining_connections


def is_stopping(snapshot: Snapshot, task: Task) -> bool:
    """Return whether a task that is no longer wanted may still be running. Tasks on lost nodes do not count."""
    if task.is_wanted or not TaskState.ASSIGNED <= task.state <= TaskState.RUNNING:
        return False
    node = snapshot.node(task.node_id)
    return not is_lost(node) and not cannot_have_started(task, node)


def is_drained(node: Node) -> bool:
    return node.spec.availability is _DRAIN


def accepts_new_tasks(node: Node) -> bool:
    return node.spec.availability is Availability.ACTIVE and node.status.state is NodeState.READY


def is_eligible(node: Node, constraints: Sequence[str]) -> bool:
    """Whether a service that runs once per node belongs on this one."""
    return not is_drained(node) and not is_lost(node) and satisfies(node, constraints)


def reason_to_leave(task: Task, node: Node | None, placement: Placement) -> Why:
    """Return why a live task must not stay where it is, or "" when it may.

    A paused node keeps its tasks. So does one that is UNKNOWN, as after an outage of all managers.
    """
    if task.state < TaskState.ASSIGNED and not task.node_id:
        return ""
    if node is None:
        return f"node {task.node_id} was removed"
    if is_eligible(node, placement.constraints):
        return ""
    name = node.description.hostname or node.id
    if node.status.state is NodeState.DOWN:
        return ReasonCode.NODE_DOWN.of(node=name, index=node.version)
    subject = f"node {name}"
    index_suffix = f"(index {node.version})"
    if is_lost(node):
        return f"{subject} is {node.status.state.name.lower()} {index_suffix}"
    if is_drained(node):
        return f"{subject} is drained {index_suffix}"
    return f"{subject} no longer meets the placement constraints {index_suffix}"
