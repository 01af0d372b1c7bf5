"""Decide which task of a slot has a replica's files, and what it leaves behind (pure)."""

from typing import Final

from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import TaskSpec, mounts_of
from pyswarm.proto.model.states import FilesFate, MountType, RestartCondition, TaskState

_ENDS_AFTER_START: Final = (TaskState.COMPLETE, TaskState.FAILED, TaskState.SHUTDOWN, TaskState.ORPHANED)


def has_had_files(task: Task) -> bool:
    """Whether the slot's files have become this task's. The last task for which that is true still has them."""
    return task.keeps_files and has_started(task)


def has_started(task: Task) -> bool:
    """Whether the task has taken its predecessor's place, with whatever files it could take over.

    An agent takes the files over just before it reports STARTING. If the task ends earlier, it reports no container.
    A task that starts beside its predecessor counts only once it runs.
    """
    if task.status.running_at or task.state is TaskState.RUNNING:
        return True
    if task.earlier is not None and task.earlier.overlaps:
        return False
    ended_after_start = task.state in _ENDS_AFTER_START and task.status.container_status is not None
    return task.state is TaskState.STARTING or ended_after_start


def is_discard_requested(task: Task) -> bool:
    """Whether a user has asked for an end of the task's files. A drain removes a global service's task, too."""
    if task.files_fate:
        return task.files_fate is FilesFate.DISCARD
    return task.desired_state is TaskState.REMOVE and task.slot > 0


def leaves_task_volumes(task_spec: TaskSpec) -> bool:
    """Whether a task that ends by itself leaves task volumes for the next, as a pod's outlive its containers."""
    is_restarted = task_spec.restart_policy.condition is not RestartCondition.NONE
    return is_restarted and any(mount.type is MountType.TASK for mount in mounts_of(task_spec))
