"""The one assessment of a service: starting, serving, degraded, crash loop, down or completed, why, and since when.

Pure. The managers apply it to their snapshot (manager/core/health) and report the result. A deploy applies it to listed
tasks, for the details of each slot. slot_health.py judges each slot, and has the thresholds.
"""

from collections import Counter, defaultdict
from collections.abc import Container, Generator, Iterable, Mapping, Sequence
from itertools import chain, islice
from operator import attrgetter, countOf
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.tasks.failure_remedy import was_killed_for_memory
from pyswarm.common.rules.tasks.restart_tracker import STABLE_SECONDS, tracker_of
from pyswarm.common.rules.tasks.served_ports import PortCheck, PortProblem, describe_unserved, port_problem
from pyswarm.common.rules.tasks.servers import NO_SERVER, has_failed_for_good
from pyswarm.common.rules.tasks.slot_health import PAUSED_UPDATES, SlotHealth, assess_slot
from pyswarm.common.rules.tasks.task_ends import exit_cause, exit_of
from pyswarm.common.rules.tasks.task_waits import wait_reason
from pyswarm.common.values.human import iso_time
from pyswarm.proto.model.attempts import TaskExit
from pyswarm.proto.model.health import FAILURE_WINDOW_SECONDS, FAILURES_MAX, HealthReason, HealthState, ServiceHealth
from pyswarm.proto.model.objects import JobStatus, Service, Task
from pyswarm.proto.model.states import JobState, TaskState

_TASKS_PER_STEP: Final = 2_000
_SLOTS_PER_STEP: Final = 100
"""Each takes about a millisecond."""

_AGE: Final = attrgetter("attempt", "created_at", "id")
"""Clients get no `attempt`, and order a slot's tasks by their creation times."""

_REASON: Final = attrgetter("reason")

_STARTING_STATE, _STARTING_REASON = HealthState.STARTING, HealthReason.STARTING
"""Python 3.11 takes 50 ns to look up an enum member, and these are needed for each task that starts."""

_SLOT_MESSAGES: Final[Mapping[HealthReason, str]] = {
    HealthReason.KEEPS_EXITING: "exiting soon after each start",
    HealthReason.GIVEN_UP: "not restarted",
    HealthReason.UPDATE_PAUSED: "waiting for a paused update",
    HealthReason.UNSCHEDULABLE: "without a suitable node",
    HealthReason.START_OVERDUE: "overdue to start",
    HealthReason.RESTARTING: "restarting",
    HealthReason.NODE_LOST: "being replaced after the loss of a node",
    HealthReason.NOT_READY: "not ready",
    HealthReason.PORT_NOT_SERVED: "not serving a port",
    HealthReason.STARTING: "starting",
}
"""What is wrong with a slot, the worst first."""

_RANKS: Final = {reason: rank for rank, reason in enumerate(_SLOT_MESSAGES)}


class Assessment(Struct, frozen=True):
    """A service's health, and the facts behind it.

    `slots` leaves out the steady slots, whose only live task serves and has run for `STABLE_SECONDS`. `steady` has
    these tasks. `failed` are the failed tasks of any version and age, and `recent_failures` those of the current
    version and run within `FAILURE_WINDOW_SECONDS`. `port_problem` counts the running tasks that do not serve a port.
    """

    health: ServiceHealth
    slots: Sequence[SlotHealth]
    steady: Sequence[Task]
    failed: Sequence[Task]
    recent_failures: Sequence[Task]
    port_problem: PortProblem | None

    @property
    def is_restarting(self) -> bool:
        """Whether a task has ended by itself, and its replacement has yet to prove stable."""
        reasons = (HealthReason.RESTARTING, HealthReason.RESTARTED, HealthReason.KEEPS_EXITING)
        return any(slot.reason in reasons or (slot.restarts.count and _is_starting(slot)) for slot in self.slots)


def assess(
    service: Service, tasks: Iterable[Task], *, desired: int, lost_node_ids: Container[str], now: float
) -> Assessment:
    """`tasks` are all tasks of the service, in any order. `desired` is the number that `service ls` shows."""
    steps = assess_in_steps(service, tasks, desired=desired, lost_node_ids=lost_node_ids, now=now)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            assessment: Assessment = end.value
            return assessment


def assess_in_steps(
    service: Service, tasks: Iterable[Task], *, desired: int, lost_node_ids: Container[str], now: float
) -> Generator[None, None, Assessment]:
    """Like `assess`, but yield about once a millisecond, for callers on an event loop."""
    ports = PortCheck(service)
    sorted_tasks = _SortedTasks(service, ports, lost_node_ids, now)
    remaining = iter(tasks)
    while batch := list(islice(remaining, _TASKS_PER_STEP)):
        sorted_tasks.add(batch)
        yield

    slots, is_global = [], service.spec.mode.global_mode is not None
    for count, key in enumerate(sorted_tasks.others, start=1):
        if members := sorted_tasks.take_slot(key):
            slot = assess_slot(service, members, ports, lost_node_ids=lost_node_ids, now=now)
            if not (is_global and _is_vacated(slot)):
                slots.append(slot)
        if count % _SLOTS_PER_STEP == 0:
            yield

    steady = list(sorted_tasks.steady.values())
    recent_failures = [task for task in sorted_tasks.failed if _is_recent_failure(service, task, now)]

    # Steady tasks serve all ports, so they only add to the number of running tasks.
    problem = port_problem(service, (task for slot in slots for task in slot.live))
    if problem:
        problem = replace(problem, running=problem.running + len(steady))

    facts = Assessment(ServiceHealth(), slots, steady, sorted_tasks.failed, recent_failures, problem)
    return replace(facts, health=_service_health(service, facts, desired, ports, now))


def last_ended_run(service: Service) -> JobStatus | None:
    """Return the newest run that is not active, or None if there is none or the history limits have removed it."""
    runs = {run.iteration: run for run in (*service.runs, service.job_status)}
    iteration = service.job_status.iteration
    while (run := runs.get(iteration)) is not None and run.is_active:
        iteration -= 1
    return run if iteration else None


def describe_missed_run(service: Service) -> str:
    """Return why a scheduled job has missed its last run; "" if it has not, or if another run has failed since."""
    cron, run = service.cron, last_ended_run(service)
    has_failed_since = run is not None and run.state is JobState.FAILED and run.ended_at > cron.last_at
    if not cron.message or has_failed_since:
        return ""
    return f"no run at {iso_time(cron.last_at)}: {cron.message}"


class _SortedTasks:
    """A service's tasks, sorted so that the steady ones need no assessment of their slots.

    `steady` and `others` are by slot, or by node id for a global service. `others` leaves out the tasks that are being
    removed, and those of a job's earlier runs. `failed` has all failed tasks.
    """

    def __init__(self, service: Service, ports: PortCheck, lost_node_ids: Container[str], now: float) -> None:
        self._iteration = service.job_status.iteration
        self._ports = ports
        self._lost_node_ids = lost_node_ids
        self._stable_before = now - STABLE_SECONDS
        self.steady: dict[int | str, Task] = {}
        self.others: defaultdict[int | str, list[Task]] = defaultdict(list)
        self.failed: list[Task] = []

    def add(self, tasks: Iterable[Task]) -> None:
        # Nearly all tasks of a large service are steady, and cost only the first test. Local names keep it fast.
        running = TaskState.RUNNING
        remove = TaskState.REMOVE
        steady = self.steady
        ports = self._ports
        lost_node_ids = self._lost_node_ids
        stable_before = self._stable_before

        for task in tasks:
            status = task.status
            key = task.slot or task.node_id
            is_steady = (
                status.state is running is task.desired_state
                and (status.running_at or status.timestamp) <= stable_before
                and not status.is_shut
                and task.node_id not in lost_node_ids
                and not (ports.targets and ports.unserved(task))
            )
            if is_steady and key not in steady:
                steady[key] = task
                continue

            if status.state > running and status.state.is_failure:
                self.failed.append(task)
            if task.desired_state < remove and task.job_iteration == self._iteration:
                self.others[key].append(task)

    def take_slot(self, key: int | str) -> list[Task]:
        """Return the tasks by which to assess a slot of `others`, oldest first; none if it needs no assessment.

        A steady task that shares its slot with another live task leaves `steady`, and is assessed with that one.
        """
        members = self.others[key]
        if len(members) == 1 and key not in self.steady and members[0].is_live:
            return members

        if any(task.is_live for task in members):
            if key in self.steady:
                members.append(self.steady.pop(key))
        elif key in self.steady:
            return []  # the others are only its history
        elif isinstance(key, str) and key in self._lost_node_ids:
            return []  # a global service does not miss the task of a lost node
        return sorted(members, key=_AGE)


def _is_vacated(slot: SlotHealth) -> bool:
    """Whether a global service has left a node without a replacement, as when a paused node comes back from an outage.

    If the node should have a task, the desired count shows that one is missing.
    """
    is_final = slot.reason in (HealthReason.EXITED, HealthReason.GIVEN_UP, HealthReason.UPDATE_PAUSED)
    return not slot.task.is_wanted and not is_final


def _service_health(service: Service, facts: Assessment, desired: int, ports: PortCheck, now: float) -> ServiceHealth:
    is_job = service.spec.mode.is_job
    serving = len(facts.steady) + sum(slot.is_serving for slot in facts.slots)
    exited = countOf(map(_REASON, facts.slots), HealthReason.EXITED)
    completed = exited if is_job else min(exited, desired)

    # A job's desired count already leaves out its completed slots.
    slots = [slot for slot in facts.slots if not (is_job and slot.state is HealthState.COMPLETED)]
    filled = len(facts.steady) + sum(slot.is_filled for slot in slots)
    missing = max(0, desired - filled)
    # An empty slot is no problem if the service has enough others, as while it is scaled down.
    troubled = [slot for slot in slots if slot.reason in _RANKS and (missing or slot.is_filled)]

    if service.is_stopped:
        health = ServiceHealth(HealthState.COMPLETED, HealthReason.STOPPED, "it is stopped", since=service.updated_at)
    elif service.hold is not None:
        health = _held_health(service)
    elif is_job:
        health = _job_health(service, troubled, serving, ports)
    elif desired == 0:
        health = _health_without_replicas(service)
    elif troubled:
        health = _troubled_health(troubled, serving, desired, ports)
        if health.reason == HealthReason.GIVEN_UP and any(has_failed_for_good(service, slot.task) for slot in troubled):
            health = replace(health, cause=f"{NO_SERVER}; it ended with: {health.cause}")
    elif missing:
        message = f"{_replicas(missing, desired)} starting"
        health = ServiceHealth(HealthState.STARTING, HealthReason.STARTING, message, since=service.updated_at)
    else:
        health = _complete_health(service, facts, serving, now)

    # An update is the reason only while nothing is wrong.
    is_updating = service.update_status.state.is_in_progress
    if is_updating and health.reason in (HealthReason.STARTING, HealthReason.READY):
        health = replace(health, reason=HealthReason.UPDATING, message=f"it is being updated, and {health.message}")
    return replace(health, serving=serving, missing=missing, completed=completed)


def _held_health(service: Service) -> ServiceHealth:
    """A wait for other services has a remedy only if it does not end by itself."""
    hold = service.hold
    assert hold is not None
    message = "it waits for other services"
    if hold.remedy:
        return ServiceHealth(HealthState.DOWN, HealthReason.BLOCKED, message, hold.why, since=service.created_at)
    return ServiceHealth(HealthState.STARTING, HealthReason.HELD, message, hold.why, since=service.created_at)


def _health_without_replicas(service: Service) -> ServiceHealth:
    since = service.updated_at
    if service.spec.mode.is_per_node:
        return ServiceHealth(
            HealthState.DOWN, HealthReason.NO_MATCHING_NODE, "no available node matches it", since=since
        )
    return ServiceHealth(HealthState.COMPLETED, HealthReason.SCALED_TO_ZERO, "it is scaled to 0", since=since)


def _troubled_health(troubled: Sequence[SlotHealth], serving: int, desired: int, ports: PortCheck) -> ServiceHealth:
    """The worst slot gives the reason. A service is only starting as long as nothing has gone wrong."""
    worst = min(troubled, key=lambda slot: (_is_starting(slot), _RANKS[slot.reason], slot.since, slot.task.id))
    if worst.state is HealthState.CRASH_LOOP:
        state = HealthState.CRASH_LOOP
    elif _is_starting(worst) and worst.reason not in (HealthReason.RESTARTING, HealthReason.NODE_LOST):
        state = HealthState.STARTING
    else:
        state = HealthState.DEGRADED if serving else HealthState.DOWN
    since = max(slot.since for slot in troubled) if state is HealthState.DOWN else worst.since
    problem = _slot_message(worst)
    message = f"{_replicas(sum(_slot_message(slot) == problem for slot in troubled), desired)} {problem}"
    cause, task_id = _slot_cause(worst, ports)
    return ServiceHealth(state, worst.reason, message, cause, task_id, since)


def _slot_message(slot: SlotHealth) -> str:
    """A task that the scheduler has refused counts as starting for `PENDING_SECONDS`, but nothing is starting it."""
    if slot.reason is _STARTING_REASON:
        is_refused = slot.task.status.err and slot.task.state is TaskState.PENDING
        return "waiting for a node" if is_refused else _SLOT_MESSAGES[slot.reason]

    if slot.reason is HealthReason.KEEPS_EXITING and (last := slot.restarts.last) is not None:
        if last.state is TaskState.REJECTED:
            return "failing to start"
        if any(map(was_killed_for_memory, slot.restarts.exits[:1])):
            return "running out of memory"
    return _SLOT_MESSAGES[slot.reason]


def _slot_cause(slot: SlotHealth, ports: PortCheck) -> tuple[str, str]:
    """Return the cause, and the id of the task that shows it."""
    task = slot.task
    if slot.reason is HealthReason.PORT_NOT_SERVED and task.status.listeners and (unserved := ports.unserved(task)):
        return describe_unserved(unserved, task.status.listeners), task.id
    has_own_cause = task.is_live and (task.status.err or slot.reason is HealthReason.NOT_READY)
    if slot.restarts.last and not has_own_cause:
        return slot.restarts.last.cause, slot.restarts.last.task_id
    if task.is_live:
        return task.status.err or wait_reason(task), task.id
    return exit_cause(task), task.id


def _complete_health(service: Service, facts: Assessment, serving: int, now: float) -> ServiceHealth:
    """Return the health of a service that misses nothing."""
    since = max([*(slot.since for slot in facts.slots), *map(attrgetter("status.running_at"), facts.steady)])
    if not serving:
        if any(slot.reason is HealthReason.SCHEDULED for slot in facts.slots):
            message = "it exited with status 0, and runs again after its restart delay"
            return ServiceHealth(HealthState.COMPLETED, HealthReason.SCHEDULED, message, since=since)
        return ServiceHealth(HealthState.COMPLETED, HealthReason.EXITED, "it exited with status 0", since=since)
    message = "1 replica serves" if serving == 1 else f"{serving} replicas serve"
    health = ServiceHealth(HealthState.SERVING, HealthReason.READY, message, since=since)
    if service.update_status.state in PAUSED_UPDATES:
        message += ", but its update is paused"
        return replace(health, reason=HealthReason.UPDATE_PAUSED, message=message, cause=service.update_status.message)
    failures, last = _count_failures(service, facts, now)
    if failures > FAILURES_MAX:
        message += f", but at least {failures} tasks have failed in 15 minutes"
        return replace(health, reason=HealthReason.UNSTABLE, message=message, cause=last.cause, task_id=last.task_id)
    if any(slot.reason is HealthReason.RESTARTED for slot in facts.slots):
        return replace(health, reason=HealthReason.RESTARTED, message=f"{message}, after a recent restart")
    return health


def _count_failures(service: Service, facts: Assessment, now: float) -> tuple[int, TaskExit]:
    """Return how many tasks of the current version have failed within the window, and the last known failure.

    Each slot's newest task remembers the earlier failures.
    """
    newest: dict[int | str, Task] = {}
    for task in chain(facts.steady, (slot.task for slot in facts.slots), facts.recent_failures):
        if task.earlier is not None and task.spec_version == service.spec_version:
            key = task.slot or task.node_id
            newest[key] = max(newest[key], task, key=_AGE) if key in newest else task

    failed = [task for task in facts.recent_failures if newest.get(task.slot or task.node_id, task) is task]
    counts = Counter(task.slot or task.node_id for task in failed)
    exits = [exit_of(task) for task in failed]
    for key, task in newest.items():
        if (tracker := tracker_of(task)).failure_times:
            counts[key] += sum(at > now - FAILURE_WINDOW_SECONDS for at in tracker.failure_times)
            if tracker.last_exit is not None and tracker.last_exit.state.is_failure:
                exits.append(tracker.last_exit)

    last = max(exits, key=attrgetter("ended_at", "task_id"), default=TaskExit())
    return sum(counts.values()), last


def _job_health(service: Service, troubled: Sequence[SlotHealth], serving: int, ports: PortCheck) -> ServiceHealth:
    """A job is judged by its current run or, between the runs of a schedule, by its last one."""
    run, schedule = service.job_status, service.spec.schedule
    if run.is_active and run.message:
        message = "its run waits for a node that is down"
        return ServiceHealth(HealthState.DOWN, HealthReason.NODE_LOST, message, run.message, since=run.started_at)
    if schedule is not None and not run.is_active:
        if missed := describe_missed_run(service):
            message = "its last run was missed"
            return ServiceHealth(HealthState.DOWN, HealthReason.JOB_FAILED, message, missed, since=service.cron.last_at)
        run = last_ended_run(service) or JobStatus(ended_at=service.created_at)
        if schedule.suspended or run.state is not JobState.FAILED:
            message = "its schedule is suspended" if schedule.suspended else "it waits for its next run"
            return ServiceHealth(HealthState.COMPLETED, HealthReason.SCHEDULED, message, since=run.ended_at)
    if run.state is JobState.FAILED:
        return ServiceHealth(HealthState.DOWN, HealthReason.JOB_FAILED, "its run failed", run.message, "", run.ended_at)
    if run.state is JobState.COMPLETE:
        return ServiceHealth(HealthState.COMPLETED, HealthReason.EXITED, "its run has completed", since=run.ended_at)
    # While tasks run, the others may only be waiting for the capacity that these will free.
    troubled = [slot for slot in troubled if slot.restarts.count or not serving]
    if troubled:
        return _troubled_health(troubled, serving, len(troubled) + serving, ports)
    state = HealthState.SERVING if serving else HealthState.STARTING
    return ServiceHealth(state, HealthReason.JOB_RUNNING, "it is running", since=run.started_at or service.updated_at)


def _is_starting(slot: SlotHealth) -> bool:
    return slot.state is _STARTING_STATE


def _is_recent_failure(service: Service, task: Task, now: float) -> bool:
    is_current = (task.spec_version, task.job_iteration) == (service.spec_version, service.job_status.iteration)
    return is_current and task.status.timestamp > now - FAILURE_WINDOW_SECONDS


def _replicas(count: int, desired: int) -> str:
    return "its task is" if desired == 1 else f"{count} of its {desired} replicas {'is' if count == 1 else 'are'}"
