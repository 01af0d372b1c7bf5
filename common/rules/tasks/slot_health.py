"""Assess one slot of a service from its tasks (pure). health.py combines the slots into the service's state.

With `STABLE_SECONDS`, these are the only thresholds for "crash loop", "stable again" and "takes too long to start".
A caller may wait longer before it acts on a state, but does not judge tasks by itself.
"""

from collections.abc import Container, Sequence
from typing import Final

from msgspec import Struct

from pyswarm.common.rules.tasks.restart_tracker import (
    STABLE_SECONDS,
    is_periodic,
    is_unplanned_exit,
    restarts_after_success,
    tracker_after,
    tracker_of,
)
from pyswarm.common.rules.tasks.served_ports import PORT_WAIT_SECONDS, PortCheck
from pyswarm.common.rules.tasks.servers import has_failed_for_good
from pyswarm.common.rules.tasks.task_ends import (
    has_exited,
    is_node_fault,
    was_stopped_by_restore,
    was_stopped_with_service,
)
from pyswarm.common.rules.tasks.task_waits import waits_for_volume_operation
from pyswarm.proto.model.attempts import RestartTracker, TaskExit
from pyswarm.proto.model.health import HealthReason, HealthState
from pyswarm.proto.model.objects import FIRST_START_LABEL, Service, Task
from pyswarm.proto.model.states import RestartCondition, TaskState, UpdateState

CRASH_LOOP_EXITS: Final = 2
"""This many crashes in a row are a crash loop."""

PENDING_SECONDS: Final = 15.0
"""A task that has had no node for this long fits nowhere."""

STARTING_SECONDS: Final = 300.0
"""Any other task that is not ready is overdue once its state has not advanced for this long."""

PAUSED_UPDATES: Final = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
_ENDED_UPDATES: Final = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)

_PENDING, _RUNNING, _COMPLETED = TaskState.PENDING, TaskState.RUNNING, HealthState.COMPLETED
_READY: Final = HealthState.SERVING, HealthReason.READY
_STARTING: Final = HealthState.STARTING, HealthReason.STARTING
"""Python 3.11 takes 50 ns to look up an enum member, and these are needed for each young task."""


class Restarts(Struct, frozen=True, gc=False):
    """The tasks of one version that ended by themselves, in a row, up to a slot's newest task.

    `exits` are those that the task history still has, newest first, and are only for display.
    """

    tracker: RestartTracker = RestartTracker()
    exits: tuple[Task, ...] = ()

    @property
    def count(self) -> int:
        return self.tracker.unplanned_exits

    @property
    def crashes(self) -> int:
        """How many of the newest ran for less than `STABLE_SECONDS`."""
        return self.tracker.crashes

    @property
    def has_any(self) -> bool:
        return bool(self.tracker.unplanned_exits or self.tracker.crashes)

    @property
    def last(self) -> TaskExit | None:
        return self.tracker.last_exit if self.count else None


_NO_RESTARTS: Final = Restarts()


class SlotHealth(Struct, frozen=True, gc=False):
    """`task` is the newest of the slot's `live` tasks or, without one, its last task.

    A STARTING slot should serve soon by itself, and a DOWN one will not. A DEGRADED one serves only some of its
    ports. `is_serving` means that a task of the slot takes requests now, and `is_filled` that the slot is not missing:
    it has completed, or has a ready task that is not part of a crash loop. Both may be due to a task older than `task`.
    `node_id` is the last node to which a task of the slot was assigned.
    """

    state: HealthState
    reason: HealthReason
    since: float
    task: Task
    live: Sequence[Task]
    restarts: Restarts
    is_serving: bool
    is_filled: bool
    node_id: str


def assess_slot(
    service: Service, tasks: Sequence[Task], ports: PortCheck, *, lost_node_ids: Container[str], now: float
) -> SlotHealth:
    """`tasks` are those of one slot, oldest first."""
    if len(tasks) == 1 and tasks[0].earlier is None and tasks[0].is_live:
        return _assess_first_task(service, tasks, ports, lost_node_ids, now)

    live = [task for task in tasks if task.is_live]
    task = live[-1] if live else tasks[-1]
    restarts = _restarts(service, tasks, task)
    ready = [t for t in live if is_ready(t) and t.node_id not in lost_node_ids]
    is_serving = any(map(ports.serves_any, ready))
    if not live and (final := _final_state(service, task)) is not None:
        state, reason, since = *final, task.status.timestamp
    elif restarts.crashes >= CRASH_LOOP_EXITS and not (task.state is TaskState.RUNNING and now >= stable_at(task)):
        state, reason, since = HealthState.CRASH_LOOP, HealthReason.KEEPS_EXITING, restarts.tracker.crashing_since
        ready = [t for t in ready if t is not task]
    elif ready:
        state, reason, since = _ready_state(ready, restarts, ports, now)
    else:
        state, reason, since = _waiting_state(service, tasks, task, restarts, lost_node_ids, now)
    is_filled = bool(ready) or state is HealthState.COMPLETED
    node_id = next((t.node_id for t in reversed(tasks) if t.node_id), "")
    return SlotHealth(state, reason, since, task, live, restarts, is_serving, is_filled, node_id)


def is_ready(task: Task) -> bool:
    """Whether a task runs, is wanted and passes its readiness check, and so gets new connections."""
    return task.status.state is _RUNNING and task.is_wanted and not task.status.is_shut


def stable_at(task: Task) -> float:
    """Return when a running task will have run for `STABLE_SECONDS`."""
    return _running_since(task) + STABLE_SECONDS


def _assess_first_task(
    service: Service, tasks: Sequence[Task], ports: PortCheck, lost_node_ids: Container[str], now: float
) -> SlotHealth:
    """Assess a slot that has no history to read, as all have while a large cluster fills."""
    (task,) = tasks
    if is_ready(task) and task.node_id not in lost_node_ids:
        state, reason, since = _ready_state(tasks, _NO_RESTARTS, ports, now)
        return SlotHealth(state, reason, since, task, tasks, _NO_RESTARTS, ports.serves_any(task), True, task.node_id)
    state, reason, since = _waiting_state(service, tasks, task, _NO_RESTARTS, lost_node_ids, now)
    is_filled = state is _COMPLETED
    return SlotHealth(state, reason, since, task, tasks, _NO_RESTARTS, False, is_filled, task.node_id)


def _restarts(service: Service, tasks: Sequence[Task], task: Task) -> Restarts:
    """Return the exits that led to `task`, which is one of a slot's `tasks`, including its own if it has ended."""
    attempts = tasks[: tasks.index(task) + 1]
    tracker = tracker_of(task)
    if has_exited(task):
        tracker = tracker_after(service, tracker, task, now=task.status.timestamp)
    elif not (task.is_live or is_node_fault(task)):
        return _NO_RESTARTS

    exits = [t for t in reversed(attempts) if t.spec_version == task.spec_version and is_unplanned_exit(service, t)]
    exits = exits[: tracker.unplanned_exits]
    return Restarts(tracker, tuple(exits))


def _final_state(service: Service, last: Task) -> tuple[HealthState, HealthReason] | None:
    """Return the state of a slot without a live task, or None if it is about to get one."""
    update = service.update_status.state
    if was_stopped_with_service(last) or was_stopped_by_restore(last):
        return None
    if last.spec_version != service.spec_version and update not in _ENDED_UPDATES and not service.spec.mode.is_job:
        return (HealthState.DOWN, HealthReason.UPDATE_PAUSED) if update in PAUSED_UPDATES else None
    if last.state is TaskState.COMPLETE and not restarts_after_success(service):
        return HealthState.COMPLETED, HealthReason.EXITED
    # The orchestrator stops wanting an ended task when it decides on a replacement. A job's run records its failure.
    policy = service.spec.task_template.restart_policy
    may_give_up = (
        policy.condition is RestartCondition.NONE or policy.max_attempts > 0 or has_failed_for_good(service, last)
    )
    if last.is_wanted or not may_give_up or service.spec.mode.is_job:
        return None
    return HealthState.DOWN, HealthReason.GIVEN_UP


def _ready_state(
    ready: Sequence[Task], restarts: Restarts, ports: PortCheck, now: float
) -> tuple[HealthState, HealthReason, float]:
    for task in ready:
        if not ports.unserved(task):
            if restarts.has_any and now < stable_at(task):
                return HealthState.SERVING, HealthReason.RESTARTED, _running_since(task)
            return *_READY, _running_since(task)

    task = ready[0]
    since = _running_since(task)
    if now - since < PORT_WAIT_SECONDS:
        return HealthState.STARTING, HealthReason.PORT_NOT_SERVED, since
    state = HealthState.DEGRADED if ports.serves_any(task) else HealthState.DOWN
    return state, HealthReason.PORT_NOT_SERVED, max(since, task.updated_at)


def _waiting_state(
    service: Service, tasks: Sequence[Task], task: Task, restarts: Restarts, lost_node_ids: Container[str], now: float
) -> tuple[HealthState, HealthReason, float]:
    """Return the state of a slot that has no ready task, and is neither given up nor in a crash loop."""
    status = task.status
    since = task.created_at if status.state < _RUNNING else status.timestamp
    waited_seconds = now - max(since, status.timestamp, task.start_after)
    if status.is_shut and status.state is _RUNNING:
        state = HealthState.STARTING if waited_seconds < STARTING_SECONDS else HealthState.DOWN
        return state, HealthReason.NOT_READY, max(since, task.updated_at)
    last_exit = restarts.tracker.last_exit
    has_run = last_exit.state is TaskState.COMPLETE if last_exit else FIRST_START_LABEL in service.spec.labels
    if has_run and is_periodic(service) and now < task.start_after:
        return HealthState.COMPLETED, HealthReason.SCHEDULED, last_exit.ended_at if last_exit else status.timestamp
    since = restarts.last.ended_at if restarts.last else since
    if status.state <= _PENDING and waited_seconds >= PENDING_SECONDS and not waits_for_volume_operation(task):
        return HealthState.DOWN, HealthReason.UNSCHEDULABLE, since
    if waited_seconds >= STARTING_SECONDS:
        return HealthState.DOWN, HealthReason.START_OVERDUE, since
    if restarts.has_any:
        is_soon = task.start_after - now < STARTING_SECONDS  # a restart delay may last for a day
        return HealthState.STARTING if is_soon else HealthState.DOWN, HealthReason.RESTARTING, since
    for recent in tasks[-2:]:
        if _is_on_lost_node(recent, lost_node_ids) and recent.attempt >= task.attempt - 1:
            return HealthState.STARTING, HealthReason.NODE_LOST, since
    return *_STARTING, since


def _is_on_lost_node(task: Task, lost_node_ids: Container[str]) -> bool:
    return bool(task.node_id) and task.node_id in lost_node_ids and not task.state.is_terminal


def _running_since(task: Task) -> float:
    return task.status.running_at or task.status.timestamp
