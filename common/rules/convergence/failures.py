"""Find why a service will not converge, and the remedy (pure). `verdict.py` ends the wait with them."""

from collections.abc import Sequence
from itertools import filterfalse
from typing import NamedTuple

from pyswarm.common.rules.convergence.model import Goal, Observation, Slot
from pyswarm.common.rules.convergence.slots import is_stopping, slot_name
from pyswarm.common.rules.storage.host_folders import awaited_folder
from pyswarm.common.rules.tasks.failure_remedy import failure_remedy
from pyswarm.common.rules.tasks.health import Assessment
from pyswarm.common.rules.tasks.renewal import was_only_renewed
from pyswarm.common.rules.tasks.served_ports import PortProblem, lost_port_problem
from pyswarm.common.rules.tasks.servers import NO_SERVER, has_failed_for_good
from pyswarm.common.rules.tasks.slot_health import CRASH_LOOP_EXITS, PAUSED_UPDATES, SlotHealth, is_ready
from pyswarm.common.rules.tasks.slot_history import slot_key
from pyswarm.common.rules.tasks.task_waits import (
    current_update_config,
    is_pulling_ahead,
    task_error,
    waits_for_volume_operation,
)
from pyswarm.common.values.human import natural_key
from pyswarm.proto.model.attempts import TaskExit
from pyswarm.proto.model.health import HealthReason
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import FailureAction, TaskState, UpdateState

FAILURES_MAX = 3
"""How many tasks of one slot may exit in a row before the wait is abandoned. After an update, a crash loop suffices."""


class WaitFailure(NamedTuple):
    """`rollback_advice` is apart from `remedy`, because a release that undoes the update itself leaves it out."""

    reason: str
    remedy: str
    rollback_advice: str = ""

    @property
    def full_remedy(self) -> str:
        return f"{self.remedy} {self.rollback_advice}" if self.rollback_advice else self.remedy


def update_failure(service: Service, observation: Observation, goal: Goal) -> WaitFailure | None:
    """Return a failure if the request's update was paused or rolled back."""
    update = update_since_request(service, goal)
    if update is UpdateState.ROLLBACK_COMPLETED:
        cause = _last_failure(service, observation, goal)
    else:
        cause = service.update_status.message

    reason = _describe_failed_update(update, cause, goal)
    if not reason:
        return None
    if update is UpdateState.PAUSED and was_only_renewed(service):
        current = (task for task in observation.tasks if task.spec_version == service.spec_version)
        if any(has_failed_for_good(service, task) for task in current):
            reason += f"; {NO_SERVER}"

    failure = _with_update_remedy(reason, service, observation, goal)
    undo_advice = _undo_advice(service, goal)
    return WaitFailure(reason, failure.full_remedy + undo_advice) if undo_advice else failure


def task_failure(service: Service, observation: Observation, facts: Assessment, goal: Goal) -> WaitFailure | None:
    """Return a failure if some slot's tasks will never run."""
    reason = _why_tasks_never_run(service, observation, facts, goal)
    if not reason:
        return None

    remedy = _task_remedy(service, observation, goal)
    if update_since_request(service, goal) is UpdateState.COMPLETED:
        return WaitFailure(reason, remedy, _rollback_advice(goal.name))
    return WaitFailure(reason, remedy + _undo_advice(service, goal))


def earlier_pause_failure(service: Service, goal: Goal) -> WaitFailure:
    """Return the failure for an update that `was_already_paused`."""
    status = service.update_status
    reason = _describe_failed_update(status.state, status.message, goal)
    can_go_back = status.state is UpdateState.PAUSED and service.previous_spec is not None
    advice = _rollback_advice(goal.name) if can_go_back and not was_only_renewed(service) else ""
    return WaitFailure(reason, f"Resume it: `pyswarm service update --resume {goal.name}`.", advice)


def update_since_request(service: Service, goal: Goal) -> UpdateState:
    """Return the state of an update that began with, or after, our request."""
    status, baseline = service.update_status, goal.baseline
    ends_rollback = (baseline.state, status.state) == (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED)
    is_old = status.started_at == baseline.started_at and (status.state == baseline.state or ends_rollback)
    return UpdateState.UNSET if is_old else status.state


def was_already_paused(service: Service, observation: Observation, slots: Sequence[Slot]) -> bool:
    """Whether the only remaining work belongs to an update that was paused before our request."""
    is_paused = service.update_status.state in PAUSED_UPDATES
    return (
        is_paused
        and len(slots) >= observation.desired
        and all(s.is_done or s.state is TaskState.RUNNING for s in slots)
    )


def pause_warning(service: Service, goal: Goal) -> str:
    effect = ", so the slots that it has not reached run the last working version" if service.fallback_version else ""
    return f"service {goal.name}: its update is paused{effect}\n{earlier_pause_failure(service, goal).full_remedy}"


def _describe_failed_update(update: UpdateState, message: str, goal: Goal) -> str:
    detail = f": {message}" if message else ""
    if update is UpdateState.PAUSED:
        return f"the update is paused{detail}"
    if update is UpdateState.ROLLBACK_PAUSED:
        return f"the rollback is paused{detail}"
    if update is UpdateState.ROLLBACK_COMPLETED and not goal.is_rollback:
        return f"the update failed and was rolled back{detail}"
    return ""


def _task_remedy(service: Service, observation: Observation, goal: Goal) -> str:
    since_request = (task for task in observation.tasks if task.id not in goal.previously_ended_ids)
    return failure_remedy(service, since_request) or logs_remedy(goal.name)


def _with_update_remedy(reason: str, service: Service, observation: Observation, goal: Goal) -> WaitFailure:
    problem = _lost_port(service, observation, goal)
    if problem is None:
        return WaitFailure(reason, _task_remedy(service, observation, goal))
    if service.update_status.state is not UpdateState.PAUSED or was_only_renewed(service):
        return WaitFailure(reason, problem.remedy)
    return WaitFailure(reason, problem.remedy, _rollback_advice(goal.name))


def _rollback_advice(service_name: str) -> str:
    return f"To return to the previous version: `pyswarm service rollback {service_name}`."


def _undo_advice(service: Service, goal: Goal) -> str:
    """Return the end of the remedy for a failed rollback, if the version that it replaced is known to have worked."""
    if goal.is_rollback and goal.watch.was_listening and service.previous_spec is not None:
        return f" To undo the rollback: `pyswarm service rollback {goal.name}`."
    return ""


def _lost_port(service: Service, observation: Observation, goal: Goal) -> PortProblem | None:
    """Return the port problem of a task that the failed update created, ignoring tasks that crashed with an error."""
    version = service.spec_version
    if service.update_status.state is UpdateState.ROLLBACK_COMPLETED:
        version -= 1  # the rollback is a version of its own

    tasks = (
        task for task in observation.tasks if task.spec_version == version and task.id not in goal.previously_ended_ids
    )
    return next(filter(None, (lost_port_problem(service, task) for task in tasks if not task_error(task))), None)


def _last_failure(service: Service, observation: Observation, goal: Goal) -> str:
    """Return the error of the newest task that failed since the request. A rollback may finish before we see it."""
    # A task that an earlier update left pending never ends, and keeps its error.
    recent = (t for t in observation.tasks if t.state.is_terminal or t.spec_version >= service.spec_version - 1)
    failed = [task for task in recent if task.id not in goal.previously_ended_ids and task_error(task)]
    if failed:
        return task_error(max(failed, key=lambda t: (t.status.timestamp, t.id)))

    if problem := _lost_port(service, observation, goal):
        return problem.cause

    replaced = (t for t in observation.tasks if t.spec_version == service.spec_version - 1 and not t.is_wanted)
    return "a new task did not start in time" if any(not task.status.running_at for task in replaced) else ""


def _why_tasks_never_run(service: Service, observation: Observation, facts: Assessment, goal: Goal) -> str:
    """Return why tasks will never run, or "" while they still may."""
    for slot in sorted(facts.slots, key=lambda slot: natural_key(slot_name(slot.task, observation))):
        subject = f"task {goal.name}.{slot_name(slot.task, observation)}"
        if slot.reason is HealthReason.EXITED and _should_have_kept_running(service, observation, slot.task, goal):
            return f"{subject} exited with status 0 and is not restarted, but the previous version was a server"

        # An update that runs will replace the tasks of other versions.
        is_final = slot.task.spec_version == service.spec_version or service.update_status.state in PAUSED_UPDATES
        last_exit = slot.restarts.last
        if last_exit is None or not is_final or is_ready(slot.task):
            continue

        is_given_up = slot.reason is HealthReason.GIVEN_UP and bool(facts.health.missing)
        is_known_to_fail = is_given_up or (goal.changed_nothing and _awaits_restart_in_crash_loop(slot))
        count = slot.restarts.count if is_known_to_fail else _exits_since_request(service, slot, goal)
        has_exited_too_often = count >= _exits_max(service, slot, goal) and not _is_tolerated(service, last_exit, goal)
        if is_given_up or has_exited_too_often:
            cause = last_exit.cause or f"it is {last_exit.state.name.lower()}"
            if is_given_up and has_failed_for_good(service, slot.task):
                cause += f"; {NO_SERVER}"
            return f"{subject} failed {_how_often(count, is_given_up=is_given_up)}: {cause}"
    return ""


def _how_often(exit_count: int, *, is_given_up: bool) -> str:
    if exit_count > 1:
        return f"{exit_count} times"
    return "once and is not restarted" if is_given_up else "again"


def _awaits_restart_in_crash_loop(slot: SlotHealth) -> bool:
    """Whether a slot has crashed often enough to fail a wait, and its next attempt has not begun.

    Rejected tasks do not count, because a request that changes no spec may still bring new registry logins.
    """
    last_exit = slot.restarts.last
    if last_exit is None or last_exit.state is TaskState.REJECTED:
        return False
    has_begun = slot.task.is_live and slot.task.state >= TaskState.STARTING
    return slot.restarts.crashes >= FAILURES_MAX and not has_begun


def _exits_since_request(service: Service, slot: SlotHealth, goal: Goal) -> int:
    """Count those in a row."""
    previous = goal.previous_exits.get((slot_key(service, slot.task), slot.task.spec_version), 0)
    return min(slot.restarts.count, slot.restarts.tracker.restarts - previous)


def _exits_max(service: Service, slot: SlotHealth, goal: Goal) -> int:
    # In a crash loop that began before the request, each further attempt comes only after a long delay.
    was_looping = slot.restarts.crashes - _exits_since_request(service, slot, goal) >= CRASH_LOOP_EXITS
    if was_looping and (goal.watch.is_thorough or goal.changed_nothing):
        return 1
    return CRASH_LOOP_EXITS if update_since_request(service, goal) is UpdateState.COMPLETED else FAILURES_MAX


def _is_tolerated(service: Service, exit: TaskExit, goal: Goal) -> bool:
    """Waiting does not fix a task that is rejected, for example for a missing image."""
    tolerates_crashes = goal.tolerates_crashes or current_update_config(service).failure_action is FailureAction.RETRY
    return tolerates_crashes and exit.state is not TaskState.REJECTED


def _should_have_kept_running(service: Service, observation: Observation, task: Task, goal: Goal) -> bool:
    """Whether the task is of a new version that replaces a server. Scaling adds tasks of a version that already ran."""
    earlier_versions = {other.spec_version for other in observation.tasks if other.id in goal.watch.exempt_ids}
    is_new_version = task.spec_version == service.spec_version and task.spec_version not in earlier_versions
    is_new = is_new_version and task.id not in goal.previously_ended_ids
    return is_new and goal.watch.was_listening and not goal.must_complete


def unplaced_reason(observation: Observation) -> str | None:
    """Return why some task fits on no node, or None when every task has one or may still get one."""
    if any(is_stopping(task, observation) for task in observation.tasks):
        return None
    for task in filterfalse(waits_for_volume_operation, observation.tasks):
        has_no_node = task.is_wanted and task.state is TaskState.PENDING and (task.is_prefetching or not task.node_id)
        if (has_no_node or awaited_folder(task)) and task.status.err and not is_pulling_ahead(task):
            return task.status.err
    return None


def logs_remedy(name: str) -> str:
    return f"See `pyswarm service ps --no-trunc {name}` and `pyswarm service logs {name}`."
