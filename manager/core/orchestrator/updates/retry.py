"""The failure action `retry`: an update neither pauses at a failed task nor goes past it (pure).

A failed new task is restarted by the restart policy, also beside the old task of a start-first update. Its slot
occupies the update's parallelism until a new task has run for the monitor time, and the old task runs until then. Only
a slot that the restart policy gives up counts as failed, and pauses the update.
"""

from collections.abc import Sequence
from typing import Final

from pyswarm.common.rules.tasks.restart_tracker import tracker_of
from pyswarm.common.rules.tasks.task_ends import exit_of, has_exited
from pyswarm.common.rules.tasks.task_waits import current_update_config
from pyswarm.manager.core.orchestrator.restart import restart_after_exit, restart_delay
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.orchestrator.timestamps import past_timestamp
from pyswarm.proto.model.attempts import TaskExit
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.reasons import ReasonCode, StateReason
from pyswarm.proto.model.states import FailureAction, TaskState, UpdateState

_FINISHED: Final = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


def retries_failed_tasks(service: Service) -> bool:
    """Whether the service's next or unfinished update or rollback has the failure action `retry`."""
    is_retry = current_update_config(service).failure_action is FailureAction.RETRY
    return is_retry and service.update_status.state not in _FINISHED


def restarts_beside_old_task(service: Service, slot: Slot) -> bool:
    """Whether the restart policy decides on the slot's ended new task, although an older task is still live."""
    return (
        retries_failed_tasks(service)
        and service.update_status.state is not UpdateState.UNSET
        and _has_exited(service, slot.newest)
        and all(task.spec_version < service.spec_version for task in slot.live)
    )


def awaits_restart(service: Service, slot: Slot) -> bool:
    """Whether the slot's new task has ended, and its replacement is created only after the restart delay."""
    return slot.newest.is_wanted and _has_exited(service, slot.newest)


def last_failed_attempt(service: Service, slot: Slot, *, now: float) -> Task | None:
    """Return the slot's failed new task if the restart policy allows no other. A resumed update ignores it."""
    task = slot.newest
    if not _has_exited(service, task) or task.created_at < service.update_status.started_at:
        return None
    if task.state is TaskState.COMPLETE and not slot.live:
        return None
    decision = restart_after_exit(service, task, now=now)
    return task if decision.start_after is None else None


def last_exit_in(service: Service, slot: Slot) -> TaskExit | None:
    """Return the slot's last exit of the current spec."""
    task = slot.newest
    if task.spec_version != service.spec_version:
        return None
    return exit_of(task) if has_exited(task) else tracker_of(task).last_exit


def next_attempt_at(service: Service, slot: Slot, *, now: float) -> float:
    """Return when an update that tolerates the exit of a slot's new task may take the slot again; 0 without an exit."""
    task = slot.newest
    if not _has_exited(service, task):
        return 0.0
    delay = restart_delay(task, service.spec.task_template.restart_policy)
    return past_timestamp(task.status.timestamp, now=now) + delay


def keep_old_task_until(service: Service, slot: Slot, *, now: float) -> float:
    """Return when the slot's running new task will have run for the monitor time; 0 if nothing waits for that."""
    if not retries_failed_tasks(service):
        return 0.0
    running = (t for t in slot.live if t.spec_version == service.spec_version and t.state is TaskState.RUNNING)
    monitor_seconds = current_update_config(service).monitor_seconds
    return min((past_timestamp(t.status.timestamp, now=now) + monitor_seconds for t in running), default=0.0)


def is_proven(slot: Slot, monitor_seconds: float, *, now: float) -> bool:
    """Whether all live tasks of a slot have run for the monitor time. A task in a crash loop runs only briefly."""
    return all(t.state is TaskState.RUNNING and t.status.timestamp + monitor_seconds <= now for t in slot.live)


def retry_reason(exited: Sequence[TaskExit], monitor_seconds: float) -> StateReason:
    """Return the update's reason. It names no task, so that another crash does not rewrite the service."""
    slots = "1 slot" if len(exited) == 1 else f"{len(exited)} slots"
    cause = exited[0].cause or exited[0].state.name.lower()
    return ReasonCode.UPDATE_RETRYING.of(seconds=f"{monitor_seconds:g}", slots=slots, cause=cause)


def _has_exited(service: Service, task: Task) -> bool:
    """Whether a task of the current spec has ended by itself, and not because of its node."""
    return task.spec_version == service.spec_version and has_exited(task)
