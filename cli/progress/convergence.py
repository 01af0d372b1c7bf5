"""Decide whether a service has converged after a request, or will not.

Pure: `evaluate` maps (goal, observation, timers, now) to a verdict, which includes when to check again if no event
arrives. Whether tasks serve, have completed or keep exiting comes from the assessment (common/rules/health.py). This
module adds what concerns the request: the desired number of tasks must have the newest version, no update may be in
progress, and the tasks must outlast their watch (watch.py). The wait fails, with a reason, on tasks that keep exiting,
on tasks that no node can take, and on updates that were paused or rolled back. `deadline.py` handles services that
merely make no progress.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from enum import Enum
from itertools import filterfalse

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.progress.watch import Watch, crash_seconds, is_checked, is_listening, unchecked_warning, watched_until
from pyswarm.cli.view.table import natural_key
from pyswarm.common.rules.health import Assessment, assess
from pyswarm.common.rules.host_folders import awaited_folder
from pyswarm.common.rules.restart_tracker import STABLE_SECONDS, tracker_of
from pyswarm.common.rules.served_ports import PortProblem, lost_port_problem
from pyswarm.common.rules.slot_health import CRASH_LOOP_EXITS, PAUSED_UPDATES, SlotHealth, is_ready
from pyswarm.common.rules.slot_history import SlotKey, age_key, slot_key, without_history
from pyswarm.common.rules.state_reasons import update_reason
from pyswarm.common.rules.task_ends import has_exited
from pyswarm.common.rules.task_waits import (
    current_update_config,
    is_pulling_ahead,
    task_error,
    waits_for_volume_operation,
)
from pyswarm.proto.model.attempts import TaskExit
from pyswarm.proto.model.health import HealthReason, HealthState, ServiceHealth
from pyswarm.proto.model.objects import Hold, Service, Task, UpdateStatus
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import FailureAction, JobState, StableSlots, TaskState, UpdateState

FAILURES_MAX = 3
"""How many tasks of one slot may exit in a row before the wait is abandoned. After an update, a crash loop suffices."""

UNPLACED_SECONDS_MAX = 20.0
"""How long a task may remain unschedulable. This allows for a node that is just joining."""

BLOCKED_SECONDS_MAX = 3.0
"""How long to wait for a dependency that cannot start, in case the current request has just fixed it."""

FAILING_STATES = (HealthState.CRASH_LOOP, HealthState.DOWN)

ExitCounts = Mapping[tuple[SlotKey, int], int]
"""How many tasks have exited, by slot and spec version."""


class Goal(Struct, frozen=True):
    """The service to wait for.

    `baseline`, `previously_ended_ids`, `previous_exits` and `previous_spec` describe it before the request.
    """

    service_id: str
    name: str
    baseline: UpdateStatus = UpdateStatus()
    previously_ended_ids: frozenset[str] = frozenset()
    is_rollback: bool = False
    tolerates_crashes: bool = False
    """Whether tasks may fail until the progress deadline. Kubernetes apps often crash until their dependencies start.
    """
    watch: Watch = Watch()
    must_complete: bool = False
    """Whether it is a one-time step, whose tasks are done only when they have exited."""
    has_timeout: bool = False
    """Whether the caller limits the wait, and wants a program to have all that time to open its ports."""
    previous_exits: ExitCounts = {}
    accepts_paused_update: bool = False
    """Whether the request only scales or starts the service, so that tasks of its last working version fulfil it."""
    previous_spec: ServiceSpec | None = None
    changed_nothing: bool = False
    """Whether the request has left all followed services as they were, and so cannot have cured a crash loop."""


class Observation(Struct, frozen=True):
    """`service` is None when it is gone; `desired` is the number of tasks wanted now.

    `health` is the managers' assessment, if they make one, and `assessed_at` is the time by their clock.
    """

    service: Service | None
    desired: int = 0
    tasks: tuple[Task, ...] = ()
    hostnames: Mapping[str, str] = {}
    """A unique name for each node, by id: the tasks of a global service are grouped by it."""
    lost_node_ids: frozenset[str] = frozenset()
    health: ServiceHealth | None = None
    assessed_at: float = 0.0
    docker_node_ids: frozenset[str] = frozenset()
    """The nodes that use Docker Engine, and so cannot report what a task listens on."""

    def assessment(self) -> Assessment:
        """The managers report no details of slots, so their rule is applied to the tasks again."""
        assert self.service is not None
        facts = assess(
            self.service, self.tasks, desired=self.desired, lost_node_ids=self.lost_node_ids, now=self.assessed_at
        )
        return facts if self.health is None else replace(facts, health=self.health)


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
    if service.is_stopped:
        note = f"Service {goal.name} is stopped"
        return Verdict(ServiceProgress(goal.name, 0, 0, note=note, outcome=Convergence.CONVERGED), Timers())
    if service.hold is not None and service.hold.why:
        return _evaluate_held(ServiceProgress(goal.name, 0, observation.desired), service.hold, timers, now)
    if service.spec.mode.is_job:
        return _evaluate_job(goal, service, observation, timers, now)
    update, facts = _update_since_request(service, goal), observation.assessment()
    # An update that ended before the request may also have kept tasks of an earlier version.
    is_up_to_date = service.update_status.state in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
    is_up_to_date |= goal.accepts_paused_update and service.update_status.state in PAUSED_UPDATES
    slots = _slots(service, observation, facts, goal, is_up_to_date=is_up_to_date)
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
        return _failed(progress, failure, _update_remedy(service, observation, goal) + _undo_advice(service, goal))
    if len(slots) <= observation.desired and (failure := _task_failure(service, observation, facts, goal)):
        advice = f" {rollback_advice(goal.name)}" if update is UpdateState.COMPLETED else _undo_advice(service, goal)
        return _failed(progress, failure, _remedy(goal.name) + advice)
    if (unplaced := _unplaced_reason(observation)) is not None:
        return _wait_for_a_node(progress, unplaced, timers, now, goal)
    is_updating = update.is_in_progress
    is_waiting_for_update = is_updating and not _has_passed_its_checks(service, observation, goal)
    is_settled = progress.done >= observation.desired and not is_waiting_for_update
    if not (is_settled or is_up_to_date) and _was_already_paused(service, observation, slots):
        pause_reason = _update_failure(service.update_status.state, service.update_status.message, goal)
        return _failed(progress, pause_reason, _pause_remedy(service, goal))
    if not is_settled or surplus:
        note = _rollback_note(update, service.update_status.message) or _slot_order_note(service, progress, surplus)
        return Verdict(_with_note(progress, note), Timers())
    return _verify(progress, goal, observation, facts, timers, now)


def is_unchanged(goal: Goal, observation: Observation) -> bool:
    """Whether the request has neither changed the service nor resumed its update."""
    service = observation.service
    if service is None or service.spec != goal.previous_spec:
        return False
    return _update_since_request(service, goal) is UpdateState.UNSET


def exit_counts(service: Service, tasks: Sequence[Task]) -> ExitCounts:
    """Return a goal's `previous_exits`."""
    oldest_first = sorted(without_history(service, tasks), key=age_key)
    return {(slot_key(service, t), t.spec_version): tracker_of(t).restarts + has_exited(t) for t in oldest_first}


def _has_passed_its_checks(service: Service, observation: Observation, goal: Goal) -> bool:
    """Whether `up` need not wait for the managers to end an update, which they do after its monitor period."""
    if not goal.watch.is_thorough or service.update_status.state is not UpdateState.UPDATING:
        return False
    tasks = (task for task in observation.tasks if task.is_live or is_stopping(task, observation))
    return all(task.spec_version == service.spec_version and is_checked(service, task) for task in tasks)


def _verify(
    progress: ServiceProgress, goal: Goal, observation: Observation, facts: Assessment, timers: Timers, now: float
) -> Verdict:
    """Evaluate a service that has all its tasks: they must outlast their watch, and for `up` the service must serve."""
    service, watch, health, problem = observation.service, goal.watch, facts.health, facts.port_problem
    assert service is not None
    running = [task for task in observation.tasks if is_ready(task)]
    if goal.must_complete and running:
        return Verdict(_with_note(progress, "waiting for it to complete"), Timers())
    if watch.is_thorough and (verdict := _until_it_serves(progress, goal, health, problem, now)) is not None:
        return verdict
    since = now if timers.stable_since is None else timers.stable_since
    update = _update_since_request(service, goal)
    is_updated = update in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
    needs_period = not (watch.is_thorough or is_updated or observation.desired == 0)
    watched = [task for task in running if task.id not in watch.exempt_ids]
    watched = watched if watch.is_thorough or (watch.was_listening and not problem) else []
    remaining = max(
        [
            since + service.spec.update_config.monitor_seconds - now if needs_period else 0.0,
            _crash_loop_seconds_left(facts, observation.assessed_at) if goal.changed_nothing else 0.0,
            *(watched_until(service, task, watch, now=now) - observation.assessed_at for task in watched),
        ]
    )
    may_be_loading = (task for task in watched if not (is_checked(service, task) or is_listening([task])))
    unchecked = None if watch.was_worker else next(may_be_loading, None)
    if remaining > 0:
        seconds = f"{max(1, round(remaining))} second{'s' * (round(remaining) > 1)}"
        note = f"Waiting {seconds} to verify that tasks are stable..."
        if unchecked is not None:
            note = f"Waiting up to {seconds} for it to listen on a port, because it has no health check..."
        # Recheck once a second for the countdown, and exactly when the period ends.
        return Verdict(_with_note(progress, note), Timers(since), now + min(remaining, 1.0))
    # If no task had to be replaced, running tasks may violate the new spec.
    note, reason = f"Service {goal.name} converged", update_reason(service.update_status)
    if is_updated and reason.code == ReasonCode.TASKS_VIOLATE_SPEC:
        note += f"; {reason.args['violations']}"
    if problem is not None:
        progress = replace(progress, warning=f"service {goal.name}: {problem.text}")
    elif health.state in FAILING_STATES:
        progress = replace(progress, warning=failing_warning(goal.name, health))
    elif goal.accepts_paused_update and service.update_status.state in PAUSED_UPDATES:
        progress = replace(progress, warning=_pause_warning(service, goal))
    elif unchecked is not None:
        progress = replace(progress, warning=unchecked_warning(goal.name, unchecked, watch))
    return Verdict(_with_note(progress, note, Convergence.CONVERGED), Timers(since))


def _crash_loop_seconds_left(facts: Assessment, assessed_at: float) -> float:
    """Return how much longer the running tasks of a crash loop need to outlive their predecessors."""
    started_at = (slot.task.status.running_at for slot in facts.slots if slot.state is HealthState.CRASH_LOOP)
    return max(started_at, default=0.0) + crash_seconds(facts) - assessed_at


def _until_it_serves(
    progress: ServiceProgress, goal: Goal, health: ServiceHealth, problem: PortProblem | None, now: float
) -> Verdict | None:
    """Return None if the service serves or has completed. Its state also changes with time, without an event."""
    if health.reason == HealthReason.NO_MATCHING_NODE:
        return _failed(progress, health.text, _placement_remedy(goal.name))
    if problem is not None:
        is_overdue = health.reason == HealthReason.PORT_NOT_SERVED and health.state != HealthState.STARTING
        if is_overdue and not goal.has_timeout:
            return _failed(progress, problem.cause, f"{problem.remedy} `--wait-timeout SECONDS` waits longer.")
        progress = _with_note(progress, f"waiting for its port: {problem.cause}", remedy=problem.remedy)
    elif health.state == HealthState.CRASH_LOOP:
        note = f"waiting until it has run for {STABLE_SECONDS:g} s, because it has crashed repeatedly: {health.cause}"
        progress = _with_note(progress, note)
    elif health.state in (HealthState.SERVING, HealthState.COMPLETED):
        return None
    return Verdict(progress, Timers(), now + 1.0)


def failing_warning(name: str, health: ServiceHealth) -> str:
    """Describe a service in one of `FAILING_STATES`, with the remedy on a second line."""
    state = "in a crash loop" if health.state == HealthState.CRASH_LOOP else health.state
    return f"service {name} is {state}: {health.text}\nSee `pyswarm why {name}`."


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


def _placement_remedy(name: str) -> str:
    return f"Change the service's requirements or the nodes. See `pyswarm service ps --no-trunc {name}`."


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


def _slots(
    service: Service, observation: Observation, facts: Assessment, goal: Goal, *, is_up_to_date: bool
) -> tuple[Slot, ...]:
    """Return every slot that is filled or should be, sorted by name.

    `is_up_to_date` means that the managers report the update as complete, so earlier versions count as current.
    """
    by_slot: dict[str, list[Task]] = defaultdict(list)
    for task in observation.tasks:
        by_slot[slot_name(task, observation)].append(task)
    completed = {slot_name(slot.task, observation) for slot in facts.slots if slot.state is HealthState.COMPLETED}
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
        is_current = newest.spec_version == service.spec_version or is_up_to_date
        if is_current and name in completed:
            slots.append(Slot(name, TaskState.COMPLETE, True))
        elif desired:
            is_serving = is_ready(newest) and newest.node_id not in observation.lost_node_ids
            is_done = is_current and is_serving and newest.desired_state is TaskState.RUNNING
            slots.append(Slot(name, newest.state, is_done, "" if is_done else error))
    return tuple(slots)


def slot_name(task: Task, observation: Observation) -> str:
    return str(task.slot) if task.slot else observation.hostnames.get(task.node_id, task.node_id)


def is_stopping(task: Task, observation: Observation) -> bool:
    """Whether a task is being stopped and still holds resources on a node that can be expected to stop it."""
    is_on_node = TaskState.ASSIGNED <= task.state <= TaskState.RUNNING
    return not task.is_wanted and is_on_node and task.node_id not in observation.lost_node_ids


# -- reasons to give up


def _update_since_request(service: Service, goal: Goal) -> UpdateState:
    """Return the state of an update that began with, or after, our request."""
    status, baseline = service.update_status, goal.baseline
    is_old = (status.state, status.started_at) == (baseline.state, baseline.started_at)
    return UpdateState.UNSET if is_old else status.state


def _was_already_paused(service: Service, observation: Observation, slots: Sequence[Slot]) -> bool:
    """Whether the only remaining work belongs to an update that was paused before our request."""
    is_paused = service.update_status.state in PAUSED_UPDATES
    return (
        is_paused
        and len(slots) >= observation.desired
        and all(s.is_done or s.state is TaskState.RUNNING for s in slots)
    )


def _pause_warning(service: Service, goal: Goal) -> str:
    effect = ", so the slots that it has not reached run the last working version" if service.fallback_version else ""
    return f"service {goal.name}: its update is paused{effect}\n{_pause_remedy(service, goal)}"


def _pause_remedy(service: Service, goal: Goal) -> str:
    resume = f"Resume it: `pyswarm service update --resume {goal.name}`."
    can_go_back = service.update_status.state is UpdateState.PAUSED and service.previous_spec is not None
    return f"{resume} {rollback_advice(goal.name)}" if can_go_back else resume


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


def _undo_advice(service: Service, goal: Goal) -> str:
    """Return the end of the remedy for a failed rollback, if the version that it replaced is known to have worked."""
    if goal.is_rollback and goal.watch.was_listening and service.previous_spec is not None:
        return f" To undo the rollback: `pyswarm service rollback {goal.name}`."
    return ""


def _lost_port(service: Service, observation: Observation, goal: Goal) -> PortProblem | None:
    """Return the port problem of a task that the failed update created, ignoring tasks that crashed with an error."""
    version = service.spec_version - (service.update_status.state is UpdateState.ROLLBACK_COMPLETED)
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


def _task_failure(service: Service, observation: Observation, facts: Assessment, goal: Goal) -> str:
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

        is_given_up = slot.reason is HealthReason.GIVEN_UP and facts.health.missing
        is_known_to_fail = is_given_up or (goal.changed_nothing and _awaits_restart_in_crash_loop(slot))
        count = slot.restarts.count if is_known_to_fail else _exits_since_request(service, slot, goal)
        if is_given_up or (count >= _exits_max(service, slot, goal) and not _is_tolerated(service, last_exit, goal)):
            times = f"{count} times" if count > 1 else "once and is not restarted" if is_given_up else "again"
            return f"{subject} failed {times}: {last_exit.cause or f'it is {last_exit.state.name.lower()}'}"
    return ""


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
    """Count those in a row. Up to 0.6.0, managers store no count, so only the history shows them."""
    if slot.task.earlier is None:
        return sum(task.id not in goal.previously_ended_ids for task in slot.restarts.exits)
    previous = goal.previous_exits.get((slot_key(service, slot.task), slot.task.spec_version), 0)
    return min(slot.restarts.count, slot.restarts.tracker.restarts - previous)


def _exits_max(service: Service, slot: SlotHealth, goal: Goal) -> int:
    # In a crash loop that began before the request, each further attempt comes only after a long delay.
    was_looping = slot.restarts.crashes - _exits_since_request(service, slot, goal) >= CRASH_LOOP_EXITS
    if was_looping and (goal.watch.is_thorough or goal.changed_nothing):
        return 1
    return CRASH_LOOP_EXITS if _update_since_request(service, goal) is UpdateState.COMPLETED else FAILURES_MAX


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


def _unplaced_reason(observation: Observation) -> str | None:
    """Return why some task fits on no node, or None when every task has one or may still get one."""
    if any(is_stopping(task, observation) for task in observation.tasks):
        return None
    for task in filterfalse(waits_for_volume_operation, observation.tasks):
        has_no_node = task.is_wanted and task.state is TaskState.PENDING and (task.is_prefetching or not task.node_id)
        if (has_no_node or awaited_folder(task)) and task.status.err and not is_pulling_ahead(task):
            return task.status.err
    return None


def _wait_for_a_node(progress: ServiceProgress, reason: str, timers: Timers, now: float, goal: Goal) -> Verdict:
    since = now if timers.unplaced_since is None else timers.unplaced_since
    if now - since >= UNPLACED_SECONDS_MAX:
        return _failed(progress, reason, _placement_remedy(goal.name))
    return Verdict(_with_note(progress, reason), Timers(unplaced_since=since), since + UNPLACED_SECONDS_MAX)
