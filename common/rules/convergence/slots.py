"""Describe the state of each slot of a service or a job (pure). `verdict.py` judges the whole service."""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from pyswarm.common.rules.convergence.model import Goal, Observation, Slot
from pyswarm.common.rules.tasks.health import Assessment
from pyswarm.common.rules.tasks.slot_health import is_ready
from pyswarm.common.rules.tasks.task_waits import task_error, waits_for_volume_operation
from pyswarm.common.values.human import natural_key
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState


def service_slots(
    service: Service, observation: Observation, facts: Assessment, goal: Goal, *, is_up_to_date: bool
) -> tuple[Slot, ...]:
    """Return every slot that is filled or should be, sorted by name.

    `is_up_to_date` means that the managers report the update as complete, so earlier versions count as current.
    """
    completed = {slot_name(slot.task, observation) for slot in facts.slots if slot.state is HealthState.COMPLETED}

    slots = []
    for name, tasks in _by_slot_name(observation.tasks, observation).items():
        oldest_first = sorted(tasks, key=lambda task: (task.spec_version, task.created_at, task.id))
        wanted = [task for task in oldest_first if task.is_wanted]
        newest = wanted[-1] if wanted else oldest_first[-1]
        is_current = newest.spec_version == service.spec_version or is_up_to_date

        if is_current and name in completed:
            slots.append(Slot(name, TaskState.COMPLETE, is_done=True))
        elif not wanted:
            continue  # only its history is left
        elif is_current and _serves(newest, observation):
            slots.append(Slot(name, newest.state, is_done=True))
        else:
            error = _latest_error(newest, oldest_first, observation, goal)
            slots.append(Slot(name, newest.state, is_done=False, error=error))
    return tuple(slots)


def _serves(task: Task, observation: Observation) -> bool:
    is_on_lost_node = task.node_id in observation.lost_node_ids
    return is_ready(task) and task.desired_state is TaskState.RUNNING and not is_on_lost_node


def _latest_error(newest: Task, oldest_first: Sequence[Task], observation: Observation, goal: Goal) -> str:
    """Return the error of a slot's newest task, or else the last one that the slot has had since the request."""
    # A task is expected to lack capacity until its predecessor has stopped.
    awaits_predecessor = newest.state is TaskState.PENDING and any(is_stopping(t, observation) for t in oldest_first)
    is_queued = awaits_predecessor or waits_for_volume_operation(newest)
    if task_error(newest) and not is_queued:
        return task_error(newest)

    for task in reversed(oldest_first):
        # A task that was replaced while it waited for a node stays pending, with a reason that no longer applies.
        is_stale = task.state is TaskState.PENDING and not task.is_wanted
        if task is newest or is_stale or task.id in goal.previously_ended_ids:
            continue
        if error := task_error(task):
            return error
    return ""


def job_slots(service: Service, observation: Observation) -> tuple[Slot, ...]:
    """Return the slots of a job's current run, sorted by name."""
    current = (task for task in observation.tasks if task.job_iteration == service.job_status.iteration)

    slots = []
    for name, tasks in _by_slot_name(current, observation).items():
        if any(task.state is TaskState.COMPLETE for task in tasks):
            slots.append(Slot(name, TaskState.COMPLETE, is_done=True))
            continue

        newest_first = sorted(tasks, key=lambda task: (task.created_at, task.id), reverse=True)
        errors = filter(None, map(task_error, newest_first))
        slots.append(Slot(name, newest_first[0].state, is_done=False, error=next(errors, "")))
    return tuple(slots)


def _by_slot_name(tasks: Iterable[Task], observation: Observation) -> dict[str, list[Task]]:
    """Group tasks by slot, in the natural order of the slots' names."""
    groups: dict[str, list[Task]] = defaultdict(list)
    for task in tasks:
        groups[slot_name(task, observation)].append(task)
    return {name: groups[name] for name in sorted(groups, key=natural_key)}


def slot_name(task: Task, observation: Observation) -> str:
    return str(task.slot) if task.slot else observation.hostnames.get(task.node_id, task.node_id)


def is_stopping(task: Task, observation: Observation) -> bool:
    """Whether a task is being stopped and still holds resources on a node that can be expected to stop it."""
    is_on_node = TaskState.ASSIGNED <= task.state <= TaskState.RUNNING
    return not task.is_wanted and is_on_node and task.node_id not in observation.lost_node_ids
