"""Decide whether a service has converged, from its current state and how long that state has lasted.

Pure: `evaluate` maps (goal, observation, timers, now) to a verdict, which includes when to check again if no event
arrives. A service has converged when the desired number of tasks of the newest version are running, no update is in
progress, and this has held for the update's monitor period. The wait fails, with a reason, on tasks that keep failing,
on tasks that no node can take, and on updates that were paused or rolled back. `deadline.py` handles services that
merely make no progress.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from enum import Enum
from itertools import filterfalse

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.view.table import natural_key
from pyswarm.common.docker_api.cluster.task_json import task_error
from pyswarm.common.rules.served_ports import PortProblem, lost_port_problem, port_problem
from pyswarm.common.rules.state_reasons import update_reason
from pyswarm.common.rules.task_waits import current_update_config, waits_for_volume_operation
from pyswarm.proto.model.objects import Hold, Service, Task, UpdateStatus
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import FailureAction, JobState, RestartCondition, StableSlots, TaskState, UpdateState

FAILURES_MAX = 3
"""How many tasks of one slot may fail before the wait is abandoned."""

UNPLACED_SECONDS_MAX = 20.0
"""How long a task may remain unschedulable. This allows for a node that is just joining."""

BLOCKED_SECONDS_MAX = 3.0
"""How long to wait for a dependency that cannot start, in case the current request has just fixed it."""


class Goal(Struct, frozen=True):
    """The service to wait for.

    `baseline` and `previously_ended_ids` hold its update status and its ended tasks from before the request.
    """

    service_id: str
    name: str
    baseline: UpdateStatus = UpdateStatus()
    previously_ended_ids: frozenset[str] = frozenset()
    is_rollback: bool = False
    tolerates_crashes: bool = False
    """Whether tasks may fail until the progress deadline. Kubernetes apps often crash until their dependencies start.
    """


class Observation(Struct, frozen=True):
    """`service` is None when it is gone; `desired` is the number of tasks wanted now."""

    service: Service | None
    desired: int = 0
    tasks: tuple[Task, ...] = ()
    hostnames: Mapping[str, str] = {}
    lost_node_ids: frozenset[str] = frozenset()


class Timers(Struct, frozen=True):
    """The monotonic times since which a condition has held without interruption."""

    stable_since: float | None = None
    unplaced_since: float | None = None


class Convergence(Enum):
    WORKING = "working"
    CONVERGED = "converged"
    FAILED = "failed"


class Slot(Struct, frozen=True):
    """The current state of one slot. `state` is None while it has no task. `wait` says what the task waits for."""

    name: str
    state: TaskState | None
    is_done: bool
    error: str = ""
    wait: str = ""


class ServiceProgress(Struct, frozen=True):
    name: str
    done: int
    desired: int
    slots: tuple[Slot, ...] = ()
    note: str = ""
    outcome: Convergence = Convergence.WORKING
    remedy: str = ""
    target_state: str = "running"
    """The state that counts as done: running, updated, rolled back, or complete."""
    warning: str = ""
    """A problem that remains although the service has converged, with the remedy on a second line."""


class Verdict(Struct, frozen=True):
    progress: ServiceProgress
    timers: Timers
    recheck_at: float | None = None


def evaluate(goal: Goal, observation: Observation, timers: Timers, now: float) -> Verdict:
    """Return the service's progress; `now` is in monotonic seconds."""
    service = observation.service
    if service is None:
        return _failed(ServiceProgress(goal.name, 0, 0), f"service {goal.name} was removed", "")
    if service.hold is not None and service.hold.why:
        return _evaluate_held(ServiceProgress(goal.name, 0, observation.desired), service.hold, timers, now)
    if service.spec.mode.is_job:
        return _evaluate_job(goal, service, observation, timers, now)
    update = _update_since_request(service, goal)
    is_updated = update in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
    # An update that ended before the request may also have kept tasks of an earlier version.
    is_up_to_date = service.update_status.state in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
    slots = _slots(service, observation, goal, is_up_to_date=is_up_to_date)
    # Stable slots above the replica count are removed one at a time, and do not count towards the desired number.
    surplus = [slot for slot in slots if int(slot.name) > observation.desired] if service.spec.stable_slots else []
    done = sum(slot.is_done for slot in slots) - sum(slot.is_done for slot in surplus)
    progress = ServiceProgress(
        goal.name,
        done,
        observation.desired,
        slots,
        target_state=_target_state(service, observation, update, is_up_to_date=is_up_to_date),
    )
    message = service.update_status.message
    if update is UpdateState.ROLLBACK_COMPLETED:
        message = _last_failure(service, observation, goal)
    if failure := _update_failure(update, message, goal):
        return _failed(progress, failure, _update_remedy(service, observation, goal))
    if failure := _task_failure(service, observation, goal, slots):
        return _failed(progress, failure, _remedy(goal.name))
    if (unplaced := _unplaced_reason(observation)) is not None:
        return _wait_for_a_node(progress, unplaced, timers, now, goal)
    is_updating = update in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)
    is_settled = progress.done >= observation.desired and not is_updating
    if not is_settled and _was_already_paused(service, observation, slots):
        pause_reason = _update_failure(service.update_status.state, service.update_status.message, goal)
        return _failed(progress, pause_reason, f"Resume it: `pyswarm service update --resume {goal.name}`.")
    if not is_settled or surplus:
        note = _rollback_note(update, service.update_status.message) or _slot_order_note(service, progress, surplus)
        return Verdict(_with_note(progress, note), Timers())
    since = now if timers.stable_since is None else timers.stable_since
    period = 0.0 if is_updated or observation.desired == 0 else service.spec.update_config.monitor_seconds
    if now - since >= period:
        # If no task had to be replaced, running tasks may violate the new spec.
        note, reason = f"Service {goal.name} converged", update_reason(service.update_status)
        if is_updated and reason.code == ReasonCode.TASKS_VIOLATE_SPEC:
            note += f"; {reason.args['violations']}"
        if problem := port_problem(service, observation.tasks):
            progress = replace(progress, warning=f"service {goal.name}: {problem.text}")
        return Verdict(_with_note(progress, note, Convergence.CONVERGED), Timers(since))
    seconds = f"{max(1, round(period - (now - since)))}"
    note = f"Waiting {seconds} second{'s' * (seconds != '1')} to verify that tasks are stable..."
    # Recheck once a second for the countdown, and exactly when the period ends.
    return Verdict(_with_note(progress, note), Timers(since), min(since + period, now + 1.0))


def _evaluate_held(progress: ServiceProgress, hold: Hold, timers: Timers, now: float) -> Verdict:
    """Evaluate a service that is held until the services it depends on are up, which may never happen."""
    if not hold.remedy:
        return Verdict(_with_note(progress, hold.why), Timers())
    since = now if timers.unplaced_since is None else timers.unplaced_since
    if now - since >= BLOCKED_SECONDS_MAX:
        return _failed(progress, hold.why, hold.remedy)
    return Verdict(_with_note(progress, hold.why), Timers(unplaced_since=since), since + BLOCKED_SECONDS_MAX)


def _target_state(service: Service, observation: Observation, update: UpdateState, *, is_up_to_date: bool) -> str:
    """Return the word for the tasks that count as done. "running" would mislead while old tasks also run."""
    if is_up_to_date or not any(t.is_live and t.spec_version < service.spec_version for t in observation.tasks):
        return "running"
    return "rolled back" if update is UpdateState.ROLLBACK_STARTED else "updated"


def _rollback_note(update: UpdateState, message: str) -> str:
    if update is not UpdateState.ROLLBACK_STARTED:
        return ""
    return f"rolling back: {message}" if message else "rolling back"


def _slot_order_note(service: Service, progress: ServiceProgress, surplus: Sequence[Slot]) -> str:
    if surplus:
        return f"removing the slots above {progress.desired}, the highest first"
    if service.spec.stable_slots is StableSlots.ORDERED and len(progress.slots) < progress.desired:
        return "each slot starts when the one below it is ready"
    return ""


def _failed(progress: ServiceProgress, reason: str, remedy: str) -> Verdict:
    return Verdict(_with_note(progress, reason, Convergence.FAILED, remedy), Timers())


def _with_note(
    progress: ServiceProgress, note: str, outcome: Convergence = Convergence.WORKING, remedy: str = ""
) -> ServiceProgress:
    return replace(progress, note=note, outcome=outcome, remedy=remedy)


def _remedy(name: str) -> str:
    return f"See `pyswarm service ps --no-trunc {name}` and `pyswarm service logs {name}`."


# -- jobs


def _evaluate_job(goal: Goal, service: Service, observation: Observation, timers: Timers, now: float) -> Verdict:
    """A job is done when its current run has ended; the job status says whether it succeeded."""
    status = service.job_status
    if service.spec.schedule is not None:
        # A scheduled job runs later; `service ls` and `inspect` report failed runs.
        note = "its schedule is suspended" if service.spec.schedule.suspended else "scheduled"
        return Verdict(
            ServiceProgress(goal.name, 0, 0, (), target_state="complete", note=note, outcome=Convergence.CONVERGED),
            Timers(),
        )
    slots = _job_slots(service, observation)
    done = sum(slot.is_done for slot in slots)
    job = service.spec.mode.replicated_job
    # Services and tasks are read one after the other: a task that completes in between must not count twice.
    total = job.total_completions if job is not None else max(len(slots), observation.desired)
    progress = ServiceProgress(goal.name, done, total, slots, target_state="complete")
    if status.state is JobState.FAILED:
        return _failed(progress, f"the job failed: {status.message}", _remedy(goal.name))
    if status.state is JobState.COMPLETE:
        return Verdict(_with_note(progress, "job complete", Convergence.CONVERGED), Timers())
    # A pending task may get the capacity that a running task frees.
    is_busy = any(task.is_live and task.state >= TaskState.ASSIGNED for task in observation.tasks)
    if not is_busy and (unplaced := _unplaced_reason(observation)) is not None:
        return _wait_for_a_node(progress, unplaced, timers, now, goal)
    return Verdict(progress, Timers())


def _job_slots(service: Service, observation: Observation) -> tuple[Slot, ...]:
    by_slot: dict[str, list[Task]] = defaultdict(list)
    for task in observation.tasks:
        if task.job_iteration == service.job_status.iteration:
            by_slot[slot_name(task, observation)].append(task)
    slots = []
    for name in sorted(by_slot, key=natural_key):
        tasks = sorted(by_slot[name], key=lambda t: (t.created_at, t.id))
        is_done = any(t.state is TaskState.COMPLETE for t in tasks)
        error = next((task_error(t) for t in reversed(tasks) if task_error(t)), "")
        slots.append(Slot(name, TaskState.COMPLETE if is_done else tasks[-1].state, is_done, "" if is_done else error))
    return tuple(slots)


# -- slots


def _slots(service: Service, observation: Observation, goal: Goal, *, is_up_to_date: bool) -> tuple[Slot, ...]:
    """Return every slot that is filled or should be, sorted by name.

    `is_up_to_date` means that the managers report the update as complete, so earlier versions count as current.
    """
    by_slot: dict[str, list[Task]] = defaultdict(list)
    for task in observation.tasks:
        by_slot[slot_name(task, observation)].append(task)
    slots = []
    for name in sorted(by_slot, key=natural_key):
        tasks = sorted(by_slot[name], key=lambda t: (t.spec_version, t.created_at, t.id))
        desired = [task for task in tasks if task.is_wanted]
        newest = desired[-1] if desired else tasks[-1]
        # A task that was replaced while it waited for a node stays pending, with a reason that no longer applies.
        earlier = (t for t in reversed(tasks) if t.is_wanted or t.state is not TaskState.PENDING)
        recent = [newest, *(t for t in earlier if t.id not in goal.previously_ended_ids)]
        # A task is expected to lack capacity until its predecessor has stopped.
        is_queued = newest.state is TaskState.PENDING and any(is_stopping(task, observation) for task in tasks)
        is_queued = is_queued or waits_for_volume_operation(newest)
        error = next((task_error(t) for t in recent if task_error(t) and not (is_queued and t is newest)), "")
        if desired:
            is_current = newest.spec_version == service.spec_version or is_up_to_date
            is_done = is_current and newest.state is TaskState.RUNNING and newest.desired_state is TaskState.RUNNING
            slots.append(Slot(name, newest.state, is_done, "" if is_done else error))
        elif _has_finished(service, newest):
            slots.append(Slot(name, newest.state, True))
    return tuple(slots)


def slot_name(task: Task, observation: Observation) -> str:
    return str(task.slot) if task.slot else observation.hostnames.get(task.node_id, task.node_id)


def is_stopping(task: Task, observation: Observation) -> bool:
    """Whether a task is being stopped and still holds resources on a node that can be expected to stop it."""
    is_on_node = TaskState.ASSIGNED <= task.state <= TaskState.RUNNING
    return not task.is_wanted and is_on_node and task.node_id not in observation.lost_node_ids


def _has_finished(service: Service, task: Task) -> bool:
    """Whether the task succeeded and its restart policy does not restart it."""
    condition = service.spec.task_template.restart_policy.condition
    restarts = condition in (RestartCondition.ANY, RestartCondition.UNSET)
    return task.state is TaskState.COMPLETE and not restarts and task.spec_version == service.spec_version


# -- reasons to give up


def _update_since_request(service: Service, goal: Goal) -> UpdateState:
    """Return the state of an update that began with, or after, our request."""
    status, baseline = service.update_status, goal.baseline
    is_old = (status.state, status.started_at) == (baseline.state, baseline.started_at)
    return UpdateState.UNSET if is_old else status.state


def _was_already_paused(service: Service, observation: Observation, slots: Sequence[Slot]) -> bool:
    """Whether the only remaining work belongs to an update that was paused before our request."""
    is_paused = service.update_status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
    return (
        is_paused
        and len(slots) >= observation.desired
        and all(s.is_done or s.state is TaskState.RUNNING for s in slots)
    )


def _update_failure(update: UpdateState, message: str, goal: Goal) -> str:
    detail = f": {message}" if message else ""
    if update is UpdateState.PAUSED:
        return f"the update is paused{detail}"
    if update is UpdateState.ROLLBACK_PAUSED:
        return f"the rollback is paused{detail}"
    if update is UpdateState.ROLLBACK_COMPLETED and not goal.is_rollback:
        return f"the update failed and was rolled back{detail}"
    return ""


def _update_remedy(service: Service, observation: Observation, goal: Goal) -> str:
    problem = _lost_port(service, observation, goal)
    if problem is None:
        return _remedy(goal.name)
    if service.update_status.state is not UpdateState.PAUSED:
        return problem.remedy
    return f"{problem.remedy} {rollback_advice(goal.name)}"


def rollback_advice(service_name: str) -> str:
    """Return the sentence that ends the remedy for a paused update. A caller that undoes the update must remove it."""
    return f"To return to the previous version: `pyswarm service rollback {service_name}`."


def _lost_port(service: Service, observation: Observation, goal: Goal) -> PortProblem | None:
    """Return the port problem of a task that the failed update created, ignoring tasks that crashed with an error."""
    version = service.spec_version - (service.update_status.state is UpdateState.ROLLBACK_COMPLETED)
    tasks = (
        task for task in observation.tasks if task.spec_version == version and task.id not in goal.previously_ended_ids
    )
    return next(filter(None, (lost_port_problem(service, task) for task in tasks if not task_error(task))), None)


def _last_failure(service: Service, observation: Observation, goal: Goal) -> str:
    """Return the error of the newest task that failed since the request. A rollback may finish before we see it."""
    failed = [task for task in observation.tasks if task.id not in goal.previously_ended_ids and task_error(task)]
    if failed:
        return task_error(max(failed, key=lambda t: (t.status.timestamp, t.id)))
    return problem.cause if (problem := _lost_port(service, observation, goal)) else ""


def _task_failure(service: Service, observation: Observation, goal: Goal, slots: Sequence[Slot]) -> str:
    """Return why tasks will never run, or "" while they still may."""
    policy = service.spec.task_template.restart_policy
    failed = {TaskState.FAILED, TaskState.REJECTED}
    if policy.condition is RestartCondition.ANY:
        failed.add(TaskState.COMPLETE)
    tolerates_crashes = goal.tolerates_crashes or current_update_config(service).failure_action is FailureAction.RETRY
    if tolerates_crashes and policy.condition is not RestartCondition.NONE and not policy.max_attempts:
        failed = {TaskState.REJECTED}  # for example, a missing image, which waiting does not fix
    failures: dict[str, list[Task]] = defaultdict(list)
    for task in observation.tasks:
        if task.status.node_condition:
            continue  # its node was at fault, and the restart policy does not apply
        if (
            task.state in failed
            and task.spec_version == service.spec_version
            and task.id not in goal.previously_ended_ids
        ):
            failures[slot_name(task, observation)].append(task)
    done = {slot.name for slot in slots if slot.is_done}
    for name in sorted(failures, key=natural_key):
        tasks = failures[name]
        max_failures = 1 if policy.condition is RestartCondition.NONE else FAILURES_MAX
        if policy.max_attempts:
            max_failures = min(max_failures, policy.max_attempts + 1)
        if name in done or len(tasks) < max_failures or len(slots) > observation.desired:
            continue
        last = max(tasks, key=lambda t: (t.status.timestamp, t.id))
        times = f"{len(tasks)} times" if len(tasks) > 1 else "once and is not restarted"
        reason = task_error(last) or last.status.message or f"it is {last.state.name.lower()}"
        return f"task {goal.name}.{name} failed {times}: {reason}"
    return ""


def _unplaced_reason(observation: Observation) -> str | None:
    """Return why some task fits on no node, or None when every task has one or may still get one."""
    if any(is_stopping(task, observation) for task in observation.tasks):
        return None
    for task in filterfalse(waits_for_volume_operation, observation.tasks):
        if task.is_wanted and task.state is TaskState.PENDING and not task.node_id and task.status.err:
            return task.status.err
    return None


def _wait_for_a_node(progress: ServiceProgress, reason: str, timers: Timers, now: float, goal: Goal) -> Verdict:
    since = now if timers.unplaced_since is None else timers.unplaced_since
    if now - since >= UNPLACED_SECONDS_MAX:
        remedy = f"Change the service's requirements or the nodes. See `pyswarm service ps --no-trunc {goal.name}`."
        return _failed(progress, reason, remedy)
    return Verdict(_with_note(progress, reason), Timers(unplaced_since=since), since + UNPLACED_SECONDS_MAX)
