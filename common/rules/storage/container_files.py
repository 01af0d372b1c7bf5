"""Decide which task of a slot has a persistent replica's files (pure)."""

from typing import Final

from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState

_ENDS_AFTER_START: Final = (TaskState.COMPLETE, TaskState.FAILED, TaskState.SHUTDOWN, TaskState.ORPHANED)


def has_had_files(task: Task) -> bool:
    """Whether the slot's files have become this task's. The last task for which that is true still has them.

    An agent takes the files over just before it reports STARTING. If the task ends earlier, it reports no container.
    A task that starts beside its predecessor counts only once it runs.
    """
    if not task.keeps_files:
        return False
    if task.status.running_at or task.state is TaskState.RUNNING:
        return True
    if task.earlier is not None and task.earlier.overlaps:
        return False
    ended_after_start = task.state in _ENDS_AFTER_START and task.status.container_status is not None
    return task.state is TaskState.STARTING or ended_after_start
