"""Decide whether a service has converged after a request, or will not.

Pure: `evaluate` maps (goal, observation, timers, now) to a verdict, which includes when to check again if no event
arrives. Whether tasks serve, have completed or keep exiting comes from the assessment (common/rules/tasks/health.py).
This module adds what concerns the request: the desired number of tasks must have the newest version, no update may be
in progress, and the tasks must outlast their watch (watch.py). The wait fails, with a reason, on tasks that keep
exiting, on tasks that no node can take, and on updates that were paused or rolled back (failures.py). `deadline.py`
handles services that merely make no progress.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.common.rules.convergence.failures import (
    WaitFailure,
    earlier_pause_failure,
    logs_remedy,
    pause_warning,
    task_failure,
    unplaced_reason,
    update_failure,
    update_since_request,
    was_already_paused,
)
from pyswarm.common.rules.convergence.model import (
    Convergence,
    ExitCounts,
    Goal,
    Observation,
    ServiceProgress,
    Slot,
    Timers,
    Verdict,
)
from pyswarm.common.rules.convergence.slots import is_stopping, job_slots, service_slots
from pyswarm.common.rules.convergence.watch import (
    Watch,
    crash_seconds,
    is_checked,
    is_listening,
    unchecked_warning,
    watched_until,
)
from pyswarm.common.rules.tasks.health import Assessment
from pyswarm.common.rules.tasks.restart_tracker import STABLE_SECONDS, tracker_of
from pyswarm.common.rules.tasks.served_ports import PortProblem
from pyswarm.common.rules.tasks.slot_health import PAUSED_UPDATES, is_ready
from pyswarm.common.rules.tasks.slot_history import age_key, slot_key, without_history
from pyswarm.common.rules.tasks.task_ends import has_exited
from pyswarm.proto.errors import Option, Remedy
from pyswarm.proto.model.health import HealthReason, HealthState, ServiceHealth
from pyswarm.proto.model.objects import Hold, Service, Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.states import JobState, StableSlots, TaskState, UpdateState

UNPLACED_SECONDS_MAX = 20.0
"""How long a task may remain unschedulable. This allows for a node that is just joining."""

BLOCKED_SECONDS_MAX = 3.0
"""How long to wait for a dependency that cannot start, in case the current request has just fixed it."""

FAILING_STATES = (HealthState.CRASH_LOOP, HealthState.DOWN)

_COMPLETED_UPDATES = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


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
    return _evaluate_service(goal, service, observation, timers, now)


def goal_before_request(service: Service, tasks: Sequence[Task]) -> Goal:
    """Return the goal for a request that is about to be made, so that earlier failures and updates are ignored."""
    running = frozenset(task.id for task in tasks if task.state is TaskState.RUNNING)
    return Goal(
        service.id,
        service.spec.name,
        baseline=service.update_status,
        previously_ended_ids=frozenset(task.id for task in tasks if task.state.is_terminal),
        watch=Watch(was_listening=is_listening(tasks), exempt_ids=running),
        previous_exits=exit_counts(service, tasks),
        previous_spec=service.spec,
    )


def is_unchanged(goal: Goal, observation: Observation) -> bool:
    """Whether the request has neither changed the service nor resumed its update."""
    service = observation.service
    if service is None or service.spec != goal.previous_spec:
        return False
    return update_since_request(service, goal) is UpdateState.UNSET


def exit_counts(service: Service, tasks: Sequence[Task]) -> ExitCounts:
    """Return a goal's `previous_exits`."""
    oldest_first = sorted(without_history(service, tasks), key=age_key)
    return {(slot_key(service, t), t.spec_version): tracker_of(t).restarts + has_exited(t) for t in oldest_first}


def _evaluate_service(goal: Goal, service: Service, observation: Observation, timers: Timers, now: float) -> Verdict:
    """Evaluate a replicated or global service that is meant to run."""
    facts = observation.assessment()
    update = update_since_request(service, goal)
    is_up_to_date = _is_up_to_date(service, goal)

    slots = service_slots(service, observation, facts, goal, is_up_to_date=is_up_to_date)
    # Stable slots above the replica count are removed one at a time, and do not count towards the desired number.
    surplus = [slot for slot in slots if int(slot.name) > observation.desired] if service.spec.stable_slots else []
    done = sum(slot.is_done for slot in slots) - sum(slot.is_done for slot in surplus)
    target_state = _target_state(service, observation, update, is_up_to_date=is_up_to_date)
    progress = ServiceProgress(goal.name, done, observation.desired, slots, target_state=target_state)

    if failure := update_failure(service, observation, goal):
        return _failed_with(progress, failure)

    # While there are too many slots, one that fails may be about to be removed.
    is_scaling_down = len(slots) > observation.desired
    failure = None if is_scaling_down else task_failure(service, observation, facts, goal)
    if failure:
        return _failed_with(progress, failure)

    if (unplaced := unplaced_reason(observation)) is not None:
        return _wait_for_a_node(progress, unplaced, timers, now, goal)

    is_waiting_for_update = update.is_in_progress and not _has_passed_its_checks(service, observation, goal)
    is_settled = done >= observation.desired and not is_waiting_for_update
    if is_settled and not surplus:
        return _verify(progress, goal, observation, facts, timers, now)

    if not is_settled and not is_up_to_date and was_already_paused(service, observation, slots):
        failure = earlier_pause_failure(service, goal)
        return _failed_with(progress, failure)

    note = _rollback_note(update, service.update_status.message) or _slot_order_note(service, progress, surplus)
    return Verdict(_with_note(progress, note), Timers())


def _is_up_to_date(service: Service, goal: Goal) -> bool:
    """Whether tasks of earlier versions fulfil the request. An update that ended before it may also have kept some."""
    return service.update_status.state in _COMPLETED_UPDATES or _is_pause_accepted(service, goal)


def _is_pause_accepted(service: Service, goal: Goal) -> bool:
    return goal.accepts_paused_update and service.update_status.state in PAUSED_UPDATES


def _has_passed_its_checks(service: Service, observation: Observation, goal: Goal) -> bool:
    """Whether `up` need not wait for the managers to end an update, which they do after its monitor period."""
    if not goal.watch.may_skip_monitor or service.update_status.state is not UpdateState.UPDATING:
        return False
    tasks = (task for task in observation.tasks if task.is_live or is_stopping(task, observation))
    return all(task.spec_version == service.spec_version and is_checked(service, task) for task in tasks)


def _verify(
    progress: ServiceProgress, goal: Goal, observation: Observation, facts: Assessment, timers: Timers, now: float
) -> Verdict:
    """Evaluate a service that has all its tasks: they must outlast their watch, and for a release it must serve."""
    service = observation.service
    assert service is not None
    running = [task for task in observation.tasks if is_ready(task)]
    if goal.must_complete and running:
        return Verdict(_with_note(progress, "waiting for it to complete"), Timers())

    if goal.watch.is_thorough:
        verdict = _until_it_serves(progress, goal, facts.health, facts.port_problem, now)
        if verdict is not None:
            return verdict

    stable_since = now if timers.stable_since is None else timers.stable_since
    watched = _watched_tasks(running, goal.watch, facts)
    unchecked = _first_unchecked_task(service, watched, goal.watch)

    # The longest of three waits counts: for the monitor period, for a crash loop to end, and for each task's watch.
    waits = [watched_until(service, task, goal.watch, now=now) - observation.assessed_at for task in watched]
    if _needs_monitor_period(service, observation, goal):
        waits.append(stable_since + service.spec.update_config.monitor_seconds - now)
    if goal.changed_nothing:
        waits.append(_crash_loop_seconds_left(facts, observation.assessed_at))
    remaining_seconds = max(waits, default=0.0)

    if remaining_seconds > 0:
        note = _countdown_note(remaining_seconds, awaits_port=unchecked is not None)
        # Recheck once a second for the countdown, and exactly when the period ends.
        return Verdict(_with_note(progress, note), Timers(stable_since), now + min(remaining_seconds, 1.0))

    progress = replace(progress, warning=_remaining_problem(service, facts, goal, unchecked))
    return Verdict(_with_note(progress, _converged_note(service, goal), Convergence.CONVERGED), Timers(stable_since))


def _watched_tasks(running: Sequence[Task], watch: Watch, facts: Assessment) -> list[Task]:
    """A release watches every new task, and other commands those of a server whose port is not a known problem."""
    awaits_listeners = watch.was_listening and facts.port_problem is None
    if not (watch.is_thorough or awaits_listeners):
        return []
    return [task for task in running if task.id not in watch.exempt_ids]


def _first_unchecked_task(service: Service, watched: Sequence[Task], watch: Watch) -> Task | None:
    """Return a task that may still be loading, since it has neither passed a check nor opened a port."""
    if watch.was_worker:
        return None
    return next((task for task in watched if not is_checked(service, task) and not is_listening([task])), None)


def _needs_monitor_period(service: Service, observation: Observation, goal: Goal) -> bool:
    """A release watches each task instead, and the managers have already monitored an update that has completed."""
    is_updated = update_since_request(service, goal) in _COMPLETED_UPDATES
    return not goal.watch.is_thorough and not is_updated and observation.desired != 0


def _countdown_note(remaining_seconds: float, *, awaits_port: bool) -> str:
    seconds = max(1, round(remaining_seconds))
    duration = "1 second" if seconds == 1 else f"{seconds} seconds"
    if awaits_port:
        return f"Waiting up to {duration} for it to listen on a port, because it has no health check..."
    return f"Waiting {duration} to verify that tasks are stable..."


def _converged_note(service: Service, goal: Goal) -> str:
    note = f"Service {goal.name} converged"

    # If no task had to be replaced, running tasks may violate the new spec.
    is_updated = update_since_request(service, goal) in _COMPLETED_UPDATES
    reason = known_reason(service.update_status.reason)
    if is_updated and reason.code == ReasonCode.TASKS_VIOLATE_SPEC:
        note += f"; {reason.args['violations']}"
    return note


def _remaining_problem(service: Service, facts: Assessment, goal: Goal, unchecked: Task | None) -> str:
    """Return the most important warning about a service that has converged, or ""."""
    if facts.port_problem is not None:
        return f"service {goal.name}: {facts.port_problem.text}"
    if facts.health.state in FAILING_STATES:
        return failing_warning(goal.name, facts.health)
    if _is_pause_accepted(service, goal):
        return pause_warning(service, goal)
    if unchecked is not None:
        return unchecked_warning(goal.name, unchecked, goal.watch)
    return ""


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
            remedy = Remedy(problem.remedy, " `", Option("--wait-timeout", "SECONDS"), "` waits longer.")
            return _failed(progress, problem.cause, remedy)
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


def _wait_for_a_node(progress: ServiceProgress, reason: str, timers: Timers, now: float, goal: Goal) -> Verdict:
    since = now if timers.unplaced_since is None else timers.unplaced_since
    if now - since >= UNPLACED_SECONDS_MAX:
        return _failed(progress, reason, _placement_remedy(goal.name))
    return Verdict(_with_note(progress, reason), Timers(unplaced_since=since), since + UNPLACED_SECONDS_MAX)


def _failed_with(progress: ServiceProgress, failure: WaitFailure) -> Verdict:
    remedy_if_undone = failure.remedy if failure.rollback_advice else None
    return _failed(replace(progress, remedy_if_undone=remedy_if_undone), failure.reason, failure.full_remedy)


def _failed(progress: ServiceProgress, reason: str, remedy: str) -> Verdict:
    return Verdict(_with_note(progress, reason, Convergence.FAILED, remedy), Timers())


def _with_note(
    progress: ServiceProgress, note: str, outcome: Convergence = Convergence.WORKING, remedy: str = ""
) -> ServiceProgress:
    return replace(progress, note=note, outcome=outcome, remedy=remedy)


def _placement_remedy(name: str) -> str:
    return f"`pyswarm why {name}` says what to change in the service's requirements or the nodes."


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

    slots = job_slots(service, observation)
    done = sum(slot.is_done for slot in slots)
    job = service.spec.mode.replicated_job
    # Services and tasks are read one after the other: a task that completes in between must not count twice.
    total = job.total_completions if job is not None else max(len(slots), observation.desired)
    progress = ServiceProgress(goal.name, done, total, slots, target_state="complete")

    if status.state is JobState.FAILED:
        return _failed(progress, f"the job failed: {status.message}", logs_remedy(goal.name))
    if status.state is JobState.COMPLETE:
        return Verdict(_with_note(progress, "job complete", Convergence.CONVERGED), Timers())

    # A pending task may get the capacity that a running task frees.
    is_busy = any(task.is_live and task.state >= TaskState.ASSIGNED for task in observation.tasks)
    if not is_busy and (unplaced := unplaced_reason(observation)) is not None:
        return _wait_for_a_node(progress, unplaced, timers, now, goal)
    return Verdict(progress, Timers())
