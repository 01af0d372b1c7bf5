"""Tell the task history from the tasks that decisions may read (pure).

History is for people: the reaper deletes it at any time, so no decision reads it. A dead task is history unless it is
its slot's newest, or the result of a job. While the newest has not reached a node it can still be cancelled and
deleted, so until then the last task that has reached one is not history either. Nor is the task that has a persistent
replica's files, the files that it may go back to, or task volumes for the newest, because they are deleted with it.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence

from pyswarm.common.rules.storage.container_files import has_had_files, has_started
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState

SlotKey = int | str


def without_history(service: Service, tasks: Collection[Task]) -> list[Task]:
    """Return the service's other tasks, in the given order."""
    history = history_ids(service, tasks)
    return [task for task in tasks if task.id not in history]


def history_ids(service: Service, tasks: Collection[Task]) -> set[str]:
    dead = {task.id for task in tasks if is_dead(task) and not is_job_result(service, task)}
    if not dead:
        return dead

    open_runs = {service.job_status.iteration, *(run.iteration for run in service.runs if run.is_active)}
    for attempts in attempts_by_slot(service, tasks):
        if attempts[0].job_iteration in open_runs:
            placed = [task for task in attempts if task.state >= TaskState.ASSIGNED]
            dead.difference_update(task.id for task in (attempts[-1], *placed[-1:]))
            if attempts[-1].keeps_files:
                dead.difference_update([task.id for task in attempts if has_had_files(task)][-1:])
            dead.difference_update(_sources_of_files(attempts))
    return dead


def _sources_of_files(attempts: Sequence[Task]) -> list[str]:
    """Return the tasks whose files the slot's newest task has yet to take over, or may go back to."""
    newest = attempts[-1]
    if newest.earlier is None:
        return []
    fallbacks = [t.id for t in attempts if t.id == newest.earlier.fallback_files_task_id and not t.files_fate]
    return fallbacks if has_started(newest) else [*fallbacks, newest.earlier.files_task_id]


def attempts_by_slot(service: Service, tasks: Iterable[Task]) -> list[Sequence[Task]]:
    """Group the tasks by slot and run, oldest first. Those that are being removed belong to no slot."""
    groups: defaultdict[tuple[SlotKey, int], list[Task]] = defaultdict(list)
    for task in tasks:
        if task.desired_state < TaskState.REMOVE:
            groups[slot_key(service, task), task.job_iteration].append(task)
    return [sorted(group, key=age_key) for group in groups.values()]


def is_dead(task: Task) -> bool:
    """Whether a task is no longer wanted, and has ended or was never sent to a node."""
    return not task.is_wanted and not TaskState.ASSIGNED <= task.state <= TaskState.RUNNING


def is_job_result(service: Service, task: Task) -> bool:
    """Whether the task has completed a slot of a run that the job still lists."""
    if task.state is not TaskState.COMPLETE or not service.spec.mode.is_job:
        return False
    return any(run.iteration == task.job_iteration for run in (service.job_status, *service.runs))


def slot_key(service: Service, task: Task) -> SlotKey:
    return task.node_id if service.spec.mode.is_per_node else task.slot


def age_key(task: Task) -> tuple[object, ...]:
    """Return the sort key that orders one slot's tasks, oldest first."""
    return (task.job_iteration, task.attempt, task.created_at, task.version, task.id)
