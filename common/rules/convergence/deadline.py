"""Add wait reasons to a service's progress, and end the wait at the progress deadline (pure).

`verdict.py` ends the wait when a service cannot succeed; this module ends it when the service has stalled. A slot
makes progress when it reaches a new state or pulls more of its image, so retrying is not progress. A running
task of a job always counts as progress. During a rolling update the managers apply the deadline to each task and then
pause or roll back, so only a stall of the whole update is detected here. With the failure action `retry`, the managers
keep trying, and only the command ends.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.convergence.model import Convergence, Goal, Observation, ServiceProgress, Timers, Verdict
from pyswarm.common.rules.convergence.slots import is_stopping, slot_name
from pyswarm.common.rules.convergence.verdict import UNPLACED_SECONDS_MAX, evaluate
from pyswarm.common.rules.tasks.restart_tracker import tracker_of
from pyswarm.common.rules.tasks.served_ports import is_awaiting_ports
from pyswarm.common.rules.tasks.task_waits import (
    PORT_STALL_SECONDS_MIN,
    current_update_config,
    down_member,
    predecessor_stop_seconds,
    pulled_bytes,
    stall_limit_seconds,
    unpacking_layer,
    update_wait_reason,
    wait_reason,
    waits_for_volume_operation,
)
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.states import FailureAction, RestartCondition, TaskState

SHOW_AFTER_SECONDS: Final = 2.0
"""A task that stays in one state for less than this is not shown as waiting."""

UPDATE_SLACK_SECONDS: Final = 10.0
"""Extra time that lets the managers act on the deadline first, so that the command can follow their rollback."""

DOWN_MEMBER_SECONDS_MAX: Final = UNPLACED_SECONDS_MAX
"""How long an update may wait for a member that is down, if the command is not repairing that member."""

VOLUME_WAIT_SECONDS_MAX: Final = 3600.0
"""Converting or moving a volume reports no progress, so it is assumed to be progressing for this long."""


class SlotClock(Struct, frozen=True):
    """A slot's progress. `furthest` is its highest task state, bytes pulled and layer unpacked. Times are monotonic."""

    started_at: float
    progressed_at: float
    furthest: tuple[int, int, int] = (0, 0, 0)
    task_state: tuple[str, TaskState] | None = None
    task_state_since: float = 0.0
    awaits_ports: bool = False
    pull: tuple[int, int] = (0, 0)
    """The bytes pulled and the layer unpacked at the last observation of this task."""


class Clocks(Struct, frozen=True):
    """A service's progress. `slots` is keyed by name and spec version. `max_done` is the peak count of done slots.

    `surplus` counts the slots that are still to be removed, which an ordered service does one at a time.
    """

    progressed_at: float
    slots: Mapping[tuple[str, int], SlotClock] = {}
    max_done: int = 0
    was_job_busy: bool = False
    surplus: int = 0
    member_down_since: float | None = None


def evaluate_together(
    goals: Sequence[Goal],
    observations: Mapping[str, Observation],
    stopwatches: Mapping[str, tuple[Timers, Clocks | None]],
    now: float,
) -> tuple[list[Verdict], dict[str, tuple[Timers, Clocks | None]]]:
    """Return the verdicts on the services of one request, and their new stopwatches. The mappings are by service id."""
    before = {goal.service_id: stopwatches.get(goal.service_id, (Timers(), None)) for goal in goals}
    plain = {g.service_id: evaluate(g, observations[g.service_id], before[g.service_id][0], now) for g in goals}
    unfinished = frozenset(v.progress.name for v in plain.values() if v.progress.outcome is Convergence.WORKING)
    is_any_active = any(is_active(verdict, observations[id]) for id, verdict in plain.items())

    verdicts, after = [], {}
    for id, verdict in plain.items():
        final, clocks = apply_deadline(
            verdict, observations[id], before[id][1], now, unfinished=unfinished, is_any_active=is_any_active
        )
        verdicts.append(final)
        after[id] = verdict.timers, clocks
    return verdicts, after


def apply_deadline(
    verdict: Verdict,
    observation: Observation,
    clocks: Clocks | None,
    now: float,
    *,
    unfinished: frozenset[str] = frozenset(),
    is_any_active: bool = False,
) -> tuple[Verdict, Clocks | None]:
    """Return the verdict with wait reasons, or a failure once the deadline has passed, and the new clocks.

    `unfinished` names the services that the same command is still waiting for. If this service depends on one of them,
    its own deadline has not started yet, and the returned clocks are None. The same holds for a blocked update while
    one of those services `is_active`, because the members of a group are updated one at a time.
    """
    service, progress = observation.service, verdict.progress
    if service is None or progress.outcome is not Convergence.WORKING:
        return verdict, clocks
    slots = _tasks_by_slot(service, observation)
    if service.hold is not None and any(dep.service in unfinished for dep in service.spec.depends_on):
        return verdict, None
    if is_any_active and _is_blocked(service):
        return replace(verdict, progress=replace(progress, note=progress.note or service.update_status.message)), None
    clocks = _advance(clocks or Clocks(now), service, progress, slots, now)
    progress, recheck_times = _with_wait_reasons(progress, service, observation, slots, clocks, now)
    due = _due_times(service, progress, slots, clocks)
    if clocks.member_down_since is not None:
        if (gives_up_at := clocks.member_down_since + DOWN_MEMBER_SECONDS_MAX) <= now:
            return Verdict(_blocked_by_down_member(progress, service), verdict.timers), clocks
        recheck_times.append(gives_up_at)
    if overdue := [name for name, due_at in due.items() if due_at <= now]:
        return Verdict(_timed_out(progress, service, slots, overdue), verdict.timers), clocks
    wakeups = [at for at in (verdict.recheck_at, *recheck_times, *due.values()) if at is not None]
    return Verdict(progress, verdict.timers, min(wakeups, default=None)), clocks


def is_active(verdict: Verdict, observation: Observation) -> bool:
    """Whether a service is unfinished and waits for no other, so that its own deadline or watch ends its wait."""
    service = observation.service
    if service is None or verdict.progress.outcome is not Convergence.WORKING:
        return False
    return service.hold is None and not _is_blocked(service)


def _is_blocked(service: Service) -> bool:
    return _is_updating(service) and known_reason(service.update_status.reason).code == ReasonCode.UPDATE_BLOCKED


def _tasks_by_slot(service: Service, observation: Observation) -> dict[str, list[Task]]:
    """Return each slot's tasks, with its current task last. Slots that await their update are left out."""
    slots: dict[str, list[Task]] = defaultdict(list)
    for task in sorted(observation.tasks, key=lambda t: (t.is_wanted, t.spec_version, t.attempt, t.created_at)):
        if task.job_iteration == service.job_status.iteration and task.desired_state < TaskState.REMOVE:
            slots[slot_name(task, observation)].append(task)
    return {
        name: tasks
        for name, tasks in slots.items()
        if tasks[-1].spec_version == service.spec_version
        or not (_is_updating(service) or tasks[-1].state >= TaskState.RUNNING)
    }


def _advance(
    clocks: Clocks,
    service: Service,
    progress: ServiceProgress,
    slots: Mapping[str, Sequence[Task]],
    now: float,
) -> Clocks:
    is_job_busy = _is_job_busy(service, slots)
    updated = {}
    for name, tasks in slots.items():
        task, key = tasks[-1], (name, tasks[-1].spec_version)
        clock = _update_slot_clock(clocks.slots.get(key) or SlotClock(now, now), task, now)
        # The previous state counts too: nothing is observed while a job's task runs or is queued for hours.
        previous = clocks.slots.get(key, clock).task_state
        states = (task.state, previous[1] if previous else task.state)
        is_queued_in_job = (is_job_busy or clocks.was_job_busy) and TaskState.PENDING in states
        awaits_volume = waits_for_volume_operation(task) and now - clock.started_at < VOLUME_WAIT_SECONDS_MAX
        if awaits_volume or is_queued_in_job or (TaskState.RUNNING in states and _may_run_long(service, tasks)):
            clock = replace(clock, progressed_at=now)
        if (awaits_ports := is_awaiting_ports(service, task)) != clock.awaits_ports:
            is_serving = not awaits_ports and task.state is TaskState.RUNNING
            clock = replace(clock, awaits_ports=awaits_ports, progressed_at=now if is_serving else clock.progressed_at)
        updated[key] = clock
    progressed_at = max([clocks.progressed_at, *(clock.progressed_at for clock in updated.values())])
    surplus = _surplus(service, progress)
    if progress.done > clocks.max_done or surplus < clocks.surplus:
        progressed_at = now
    max_done = max(clocks.max_done, progress.done)
    member_down_since = None
    if down_member(service):
        member_down_since = now if clocks.member_down_since is None else clocks.member_down_since
    return Clocks(progressed_at, {**clocks.slots, **updated}, max_done, is_job_busy, surplus, member_down_since)


def _surplus(service: Service, progress: ServiceProgress) -> int:
    return max(0, len(progress.slots) - progress.desired) if service.spec.stable_slots else 0


def _update_slot_clock(clock: SlotClock, task: Task, now: float) -> SlotClock:
    if clock.task_state != (task.id, task.state):
        clock = replace(clock, task_state=(task.id, task.state), task_state_since=now, pull=(0, 0))
    state = 0 if task.state.is_terminal else int(task.state)
    reason = known_reason(task.status.reason)
    pull = pulled_bytes(reason), unpacking_layer(reason)
    # The count starts again with the task's next image or another source, and may then advance below its peak.
    if any(clock.pull) and any(pull) and pull != clock.pull:
        clock = replace(clock, progressed_at=now)
    clock, position = replace(clock, pull=pull), (state, *pull)
    furthest = tuple(max(pair) for pair in zip(position, clock.furthest, strict=True))
    return clock if furthest == clock.furthest else replace(clock, furthest=furthest, progressed_at=now)


def _may_run_long(service: Service, tasks: Sequence[Task]) -> bool:
    """Whether a task's run time is exempt from the deadline: a job's is, unless it has failed and retries forever."""
    if not service.spec.mode.is_job:
        return False
    has_failed = tracker_of(tasks[-1]).restarts > 0
    return not (has_failed and _retries_forever(service))


def _is_job_busy(service: Service, slots: Mapping[str, Sequence[Task]]) -> bool:
    newest = (tasks[-1] for tasks in slots.values())
    return service.spec.mode.is_job and any(task.is_live and task.state >= TaskState.ASSIGNED for task in newest)


def _retries_forever(service: Service) -> bool:
    policy = service.spec.task_template.restart_policy
    return policy.condition is not RestartCondition.NONE and not policy.max_attempts


def _is_updating(service: Service) -> bool:
    return service.update_status.state.is_in_progress


def _due_times(
    service: Service, progress: ServiceProgress, slots: Mapping[str, Sequence[Task]], clocks: Clocks
) -> dict[str, float]:
    """Return the deadline of each unfinished slot. The key "" holds the deadline of the service as a whole."""
    config = current_update_config(service)
    deadline = config.progress_deadline_seconds
    if not deadline:
        return {}
    is_job = service.spec.mode.is_job
    is_job_busy = _is_job_busy(service, slots)
    due = {}
    for slot in progress.slots:
        if slot.is_done or slot.name not in slots:
            continue
        task = slots[slot.name][-1]
        is_exempt = task.state is TaskState.RUNNING or (task.state.is_terminal and not _retries_forever(service))
        if is_job and (is_exempt or (is_job_busy and task.state is TaskState.PENDING)):
            continue
        clock = clocks.slots[slot.name, task.spec_version]
        limit = stall_limit_seconds(task.status, deadline, waited_seconds=clock.progressed_at - clock.started_at)
        limit += predecessor_stop_seconds(service, task)
        has_run = clock.furthest[0] == TaskState.RUNNING and not is_job
        due[slot.name] = clock.progressed_at + limit + (config.monitor_seconds if has_run else 0.0)
    if _is_updating(service):
        if any(is_awaiting_ports(service, tasks[-1]) for tasks in slots.values()):
            deadline = max(deadline, PORT_STALL_SECONDS_MIN)
        pauses = config.delay_seconds + config.monitor_seconds
        slack = 0.0 if config.failure_action is FailureAction.RETRY else UPDATE_SLACK_SECONDS
        return {"": max([clocks.progressed_at + deadline + pauses, *due.values()]) + slack}
    is_complete = progress.done >= progress.desired and not _surplus(service, progress)
    is_verifying = not is_job and service.hold is None and is_complete
    return due if due or is_job_busy or is_verifying else {"": clocks.progressed_at + deadline}


def _with_wait_reasons(
    progress: ServiceProgress,
    service: Service,
    observation: Observation,
    slots: Mapping[str, Sequence[Task]],
    clocks: Clocks,
    now: float,
) -> tuple[ServiceProgress, list[float]]:
    """Return the progress with the reasons of long waits, and the times at which the other waits become long."""
    updated, show_times = [], []
    for slot in progress.slots:
        tasks = slots.get(slot.name, ())
        reason = "" if slot.is_done or not tasks else _slot_wait_reason(tasks, observation)
        if reason and tasks[-1].state is not TaskState.PREPARING:  # agents report only long waits
            show_at = clocks.slots[slot.name, tasks[-1].spec_version].task_state_since + SHOW_AFTER_SECONDS
            if show_at > now:
                show_times.append(show_at)
                reason = ""
        updated.append(replace(slot, wait=reason) if reason else slot)
    note = progress.note or update_wait_reason(service, observation.tasks)
    return replace(progress, slots=tuple(updated), note=note), show_times


def _slot_wait_reason(tasks: Sequence[Task], observation: Observation) -> str:
    task = tasks[-1]
    stopping = [old for old in tasks[:-1] if is_stopping(old, observation) and not old.is_draining_connections]
    if stopping and task.state in (TaskState.PENDING, TaskState.READY):
        return f"waiting for the previous task to stop: {wait_reason(stopping[-1])}"
    return task.status.err if waits_for_volume_operation(task) else wait_reason(task)


def _blocked_by_down_member(progress: ServiceProgress, service: Service) -> ServiceProgress:
    remedy = f"Run the command again once {down_member(service)} is up."
    return replace(progress, outcome=Convergence.FAILED, note=service.update_status.message, remedy=remedy)


def _timed_out(
    progress: ServiceProgress, service: Service, slots: Mapping[str, Sequence[Task]], overdue: Sequence[str]
) -> ServiceProgress:
    unfinished = [slot for slot in progress.slots if not slot.is_done and slot.name in slots]
    stalled = [slot for slot in unfinished if slot.name in overdue] or unfinished
    subject = f"service {progress.name}"
    reason = progress.note or f"{progress.done} of {progress.desired} tasks are done"
    if _is_blocked(service):
        reason = service.update_status.message
    elif stalled:
        slot, task = stalled[0], slots[stalled[0].name][-1]
        subject = f"task {progress.name}.{slot.name}" + (f" (and {len(stalled) - 1} more)" if stalled[1:] else "")
        reasons = dict.fromkeys(filter(None, (slot.error or task.status.err, wait_reason(task, with_detail=True))))
        reason = "; ".join(reasons) or f"it is {task.state.name.lower()}"
    deadline = current_update_config(service).progress_deadline_seconds
    return replace(
        progress,
        outcome=Convergence.FAILED,
        note=f"{subject} made no progress for {deadline:g} s (the progress deadline): {reason}",
        remedy=f"The cluster keeps trying: see `pyswarm why {progress.name}`. "
        "To wait longer, raise --update-progress-deadline (update_config.progress_deadline in a stack file).",
    )
