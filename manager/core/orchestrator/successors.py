"""Hand a slot over to its next task: the one place where a new task gets what it must remember (pure)."""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from pyswarm.common.rules.restart_tracker import earlier_of
from pyswarm.common.rules.slot_history import age_key
from pyswarm.manager.core.tasks.attempts import earlier_attempts
from pyswarm.manager.core.tasks.node_failures import inherited_failures
from pyswarm.manager.core.tasks.placement import is_drained
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState


def as_successor(snapshot: Snapshot, service: Service, task: Task, others: Collection[Task]) -> Task:
    """`others` are the slot's current tasks, as they will be in the commit that creates `task`."""
    if not others:
        return task
    task = replace(task, attempt=max(other.attempt for other in others) + 1)

    predecessors = sorted((other for other in others if other.desired_state < TaskState.REMOVE), key=age_key)
    if not predecessors:
        return task  # the slot was scaled away, and begins anew
    task = replace(task, node_failures=inherited_failures(predecessors, task))
    earlier = earlier_attempts(service, predecessors, task)
    return replace(task, earlier=replace(earlier, drained_node_id=_drained_node_id(snapshot, predecessors)))


def _drained_node_id(snapshot: Snapshot, predecessors: Sequence[Task]) -> str:
    """Return the node that the slot has left last, if that is still drained."""
    node_ids = [task.node_id for task in reversed(predecessors)] + [earlier_of(predecessors[-1]).drained_node_id]
    nodes = filter(None, map(snapshot.node, node_ids))
    return next((node.id for node in nodes if is_drained(node)), "")
