"""Classify how a task has ended: by itself, because of its node, or because the cluster stopped it (pure)."""

from pyswarm.common.rules.tasks.task_waits import task_error
from pyswarm.proto.model.attempts import TaskExit
from pyswarm.proto.model.objects import ContainerStatus, Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.states import TaskState


def has_exited(task: Task) -> bool:
    """Whether the task has ended by itself. Only such tasks count against a restart policy."""
    has_ended = task.state in (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)
    return has_ended and not is_node_fault(task) and not was_interrupted(task)


def is_node_fault(task: Task) -> bool:
    """Whether the task failed to start because of its node."""
    return bool(task.status.node_condition) and task.state.is_failure


def was_interrupted(task: Task) -> bool:
    """Whether the task was stopped only to be started again, whatever its restart policy says."""
    was_stopped_for_data = was_stopped_for_volume(task) or was_stopped_by_restore(task)
    return was_withdrawn(task) or was_stopped_for_data or was_stopped_with_service(task)


def was_withdrawn(task: Task) -> bool:
    """Whether the task was taken off its node, because of a condition there, before it ran."""
    return task.move is not None and not task.is_wanted and not task.status.running_at


def was_stopped_for_volume(task: Task) -> bool:
    return known_reason(task.stop_reason).code == ReasonCode.STOPPED_FOR_VOLUME


def was_stopped_with_service(task: Task) -> bool:
    return task.stop_reason is not None and task.stop_reason.code == ReasonCode.SERVICE_STOPPED


def was_stopped_by_restore(task: Task) -> bool:
    return task.stop_reason is not None and task.stop_reason.code == ReasonCode.MANAGERS_RESTORED


def was_evicted(task: Task) -> bool:
    """Whether the task was stopped because its node is down."""
    return task.desired_state is TaskState.SHUTDOWN and known_reason(task.stop_reason).code == ReasonCode.NODE_DOWN


def ran_seconds(ended: Task) -> float:
    return ended.status.timestamp - ended.status.running_at if ended.status.running_at else 0.0


def exit_of(task: Task) -> TaskExit:
    container = task.status.container_status or ContainerStatus()
    return TaskExit(
        task_id=task.id,
        spec_version=task.spec_version,
        state=task.state,
        created_at=task.created_at,
        ended_at=task.status.timestamp,
        cause=exit_cause(task),
        ran_seconds=ran_seconds(task),
        exit_code=container.exit_code,
        layer_full=container.layer_full,
    )


def exit_cause(task: Task) -> str:
    if task.state is TaskState.COMPLETE:
        return task_error(task) or "task: exited with status 0"
    return task_error(task) or (task.status.message if task.state.is_failure else "") or task.stop_why


def has_ended_by(task: Task, at: float) -> bool:
    return task.state.is_terminal and max(task.created_at, task.status.timestamp) <= at
