"""Carry a slot's recent failures from task to task, so that a new leader knows which nodes to avoid (pure).

scheduler/penalties.py ranks the nodes by them.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.proto.model.attempts import NodeFailure
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState

FAILURE_WINDOW_SECONDS: Final = 300.0
"""Older failures do not count (SwarmKit scheduler.go)."""

CARRIED_FAILURES_MAX: Final = 15

_START_ERROR_EXIT_CODE: Final = 128
"""What the runtime records for a container that it could not set up."""


def inherited_failures(predecessors: Sequence[Task], successor: Task) -> tuple[NodeFailure, ...]:
    """Return the `node_failures` of a slot's next task. `predecessors` are sorted oldest first."""
    same_version = [task for task in predecessors if task.spec_version == successor.spec_version]
    if not same_version:
        return ()
    since = successor.status.timestamp - FAILURE_WINDOW_SECONDS
    recent = [failure for failure in slot_failures(same_version[-1]) if failure.failed_at > since]
    return tuple(recent[-CARRIED_FAILURES_MAX:])


def slot_failures(task: Task) -> list[NodeFailure]:
    """Return the failures of a slot up to and including this task, oldest first."""
    failures = list(task.node_failures)
    if task.status.running_at:
        failures = [replace(f, is_failed_start=False) if f.node_id == task.node_id else f for f in failures]
    if (own := failure_of(task)) is not None:
        failures.append(own)
    return failures


def failure_of(task: Task) -> NodeFailure | None:
    if not (task.node_id and task.state.is_failure):
        return None
    return NodeFailure(
        task.node_id,
        task.status.timestamp,
        is_failed_start=_failed_to_start(task),
        is_node_fault=bool(task.status.node_condition),
    )


def _failed_to_start(task: Task) -> bool:
    """Return whether the task's program never ran. An immediate exit is usually not the node's fault."""
    status = task.status
    if status.state is TaskState.REJECTED or (status.node_condition and status.state.is_failure):
        return True
    if status.state is not TaskState.FAILED or status.running_at or status.container_status is None:
        return False
    container = status.container_status
    return container.exit_code == _START_ERROR_EXIT_CODE or (not container.exit_code and not container.pid)
