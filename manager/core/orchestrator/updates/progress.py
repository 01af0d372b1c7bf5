"""Compute the progress of a rolling update, slot by slot, from each slot's new task (pure).

Everything is derived from stored state, so a new leader sees what the old one saw. A slot is *touched* when it needs a
new task or has one, and *taken* when it has one. The new task of a taken slot is *broken* when it failed within the
monitor time of its start, exited beside the task that it should replace, or did not run before the progress deadline;
*settled* when the update may go on to the next slot; and *proven* when it ran for the whole monitor time. Only a slot's
tasks of this update count (swarm-pitfalls.md, 31). A slot that was given up, or has completed and is not restarted,
does not block the update.

A task that its node failed to start is not broken: its slot stays unsettled until a retry runs, or until the update as
a whole has made no progress for the progress deadline. A global task that waits for its node to recover has *lapsed*:
it counts as neither a success nor a failure.

A slot whose new task lacks a port of its predecessor is unsettled, and in the end may be broken (port_waits.py).

With the failure action `retry` (retry.py), a slot is settled only once it is proven, and broken only once the
restart policy has given it up.
"""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from pyswarm.common.rules.tasks.restart_tracker import is_recycled, tracker_of
from pyswarm.common.rules.tasks.served_ports import lost_port_problem
from pyswarm.common.rules.tasks.slot_history import SlotKey
from pyswarm.common.rules.tasks.task_ends import is_node_fault
from pyswarm.common.rules.tasks.task_waits import predecessor_stop_seconds, progress_due_at, waits_for_volume_operation
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.orchestrator.timestamps import past_timestamp
from pyswarm.manager.core.orchestrator.updates.port_waits import PortDeadline, port_deadline
from pyswarm.manager.core.orchestrator.updates.retry import last_exit_in, last_failed_attempt
from pyswarm.manager.core.tasks.attempts import update_failure
from pyswarm.proto.model.attempts import TaskExit
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.spec import UpdateConfig
from pyswarm.proto.model.states import FailureAction, TaskState


class SlotFailure(Struct, frozen=True):
    """The task that makes a slot count as broken. It may have been deleted since."""

    task_id: str
    cause: str


class UpdateProgress(Struct, frozen=True):
    """`recheck_times` are the times at which this may change without any write."""

    touched: int
    taken: int
    attempted: int
    """The taken slots, and the broken ones that have only their old task again."""
    settled: int
    idle: int
    """Settled slots that do not run: broken, given up, or completed without a restart."""
    lapsed: int
    """Settled slots whose new task was lost with its node before it had succeeded or failed. They prove nothing."""
    proven: int
    broken: tuple[SlotFailure, ...]
    recheck_times: tuple[float, ...]
    retried: tuple[TaskExit, ...] = ()
    """The last exit in each slot that is being retried."""

    @property
    def unsettled(self) -> int:
        return self.taken - self.settled

    @property
    def is_over(self) -> bool:
        """Whether every slot that the update touches has a new task whose monitor period is over."""
        return self.proven + self.lapsed + len(self.broken) >= self.touched


def progress_of(
    service: Service, slots: Mapping[SlotKey, Slot], dirty: Sequence[Slot], config: UpdateConfig, *, now: float
) -> UpdateProgress:
    """Return the progress of a service's update to its current spec version. The `dirty` slots need a new task."""
    dirty_keys = {slot.key for slot in dirty}
    tried = [slot for slot in slots.values() if any(t.spec_version == service.spec_version for t in slot.tasks)]
    taken = [slot for slot in tried if slot.key not in dirty_keys]

    retries = config.failure_action is FailureAction.RETRY
    stalled = {} if retries else _stalled_slots(service, tried, config, now)

    # A slot whose new task has ended beside the old one is dirty again, but its failure counts.
    dirty_failures = [failure for key, failure in stalled.items() if key in dirty_keys]
    if not retries and service.update_status.started_at:
        failures = (_ended_beside_old_task(service, slot, config, now) for slot in dirty if slot.key not in stalled)
        dirty_failures += filter(None, failures)

    tally = _Tally(service, config, stalled, now)
    for slot in taken:
        tally.add(slot)

    return UpdateProgress(
        touched=len(taken) + len(dirty),
        taken=len(taken),
        attempted=len(taken) + len(dirty_failures),
        settled=tally.settled,
        idle=tally.idle,
        lapsed=tally.lapsed,
        proven=tally.proven,
        broken=(*dirty_failures, *tally.broken),
        recheck_times=tuple(at for at in (*tally.recheck_times, tally.last_proven_at) if at > now),
        retried=tuple(tally.retried),
    )


class _Tally:
    """Counts the taken slots by the state of their new tasks. `UpdateProgress` describes the counts."""

    def __init__(
        self, service: Service, config: UpdateConfig, stalled: Mapping[SlotKey, SlotFailure], now: float
    ) -> None:
        self._service = service
        self._config = config
        self._stalled = stalled
        self._now = now
        self._retries = config.failure_action is FailureAction.RETRY
        self._settle_seconds = config.delay_seconds
        if self._retries:
            self._settle_seconds = max(config.delay_seconds, config.monitor_seconds)

        self.settled = 0
        self.idle = 0
        self.lapsed = 0
        self.proven = 0
        self.broken: list[SlotFailure] = []
        self.retried: list[TaskExit] = []
        self.recheck_times: list[float] = []
        self.last_proven_at = 0.0

    def add(self, slot: Slot) -> None:
        new_tasks = [task for task in slot.live if task.spec_version == self._service.spec_version]
        failure = self._failure(slot)
        running_since = _running_since(new_tasks, self._now)

        # A task that lacks a port does not count as running yet.
        for task in new_tasks:
            deadline = port_deadline(self._service, task)
            if deadline is not None:
                running_since = None
                port_failure = self._await_port(task, deadline)
                failure = failure or port_failure

        is_settled = True
        if failure is not None:
            self.broken.append(failure)
        elif running_since is not None:
            is_settled = self._monitor(running_since)
        elif any(map(_waits_for_node_recovery, new_tasks)):
            self.lapsed += 1
        elif not _gets_no_further_task(slot):
            is_settled = False  # its task is starting, or will be restarted
        elif _has_ended_by_itself(slot.newest):
            self.proven += 1
        else:
            self.lapsed += 1

        if is_settled:
            self.settled += 1
            self.idle += not slot.is_running
        elif self._retries and (last_exit := last_exit_in(self._service, slot)) is not None:
            self.retried.append(last_exit)

        has_progress_deadline = not self._retries and self._config.progress_deadline_seconds
        if has_progress_deadline and failure is None:
            for task in new_tasks:
                if task.state < TaskState.RUNNING:
                    self.recheck_times.append(_due_at(self._service, task, self._config))

    def _failure(self, slot: Slot) -> SlotFailure | None:
        """Return why the slot is broken, apart from a missing port."""
        if not self._retries:
            return _failure_in(self._service, slot, self._config, self._now) or self._stalled.get(slot.key)
        last_attempt = last_failed_attempt(self._service, slot, now=self._now)
        return None if last_attempt is None else _failure_of(self._service, last_attempt, self._config, self._now)

    def _await_port(self, task: Task, deadline: PortDeadline) -> SlotFailure | None:
        """Return the failure of a task whose wait for a port is over. port_waits.py ends the waits that cannot fail."""
        if not deadline.fails:
            return None
        self.recheck_times.append(deadline.at)
        return _failure_of(self._service, task, self._config, self._now) if deadline.at <= self._now else None

    def _monitor(self, running_since: float) -> bool:
        """Count a slot whose new task runs, and return whether it is settled."""
        proven_at = running_since + self._config.monitor_seconds
        self.proven += proven_at <= self._now
        # Recheck only at the latest time, because an update or canary step ends when all slots are proven. A recheck
        # for each of thousands of slots would mean rechecking constantly.
        self.last_proven_at = max(self.last_proven_at, proven_at)

        settled_at = running_since + self._settle_seconds
        self.recheck_times.append(settled_at)
        return settled_at <= self._now


def _running_since(tasks: Sequence[Task], now: float) -> float | None:
    """Return when the last of these tasks began to run; None if none runs."""
    running = (task for task in tasks if task.state is TaskState.RUNNING)
    starts = [past_timestamp(task.status.timestamp, now=now) - _recycled_seconds(task) for task in running]
    return max(starts) if starts else None


def _recycled_seconds(task: Task) -> float:
    """Estimate how long the task's predecessors have worked, if they ended on purpose. None may outlive the monitor."""
    tracker = tracker_of(task)
    if tracker.last_exit is None or not is_recycled(tracker.last_exit):
        return 0.0
    return tracker.last_exit.ran_seconds * tracker.restarts


def _gets_no_further_task(slot: Slot) -> bool:
    """A dead task stays wanted until its retry is due."""
    return not slot.live and not slot.newest.is_wanted


def _has_ended_by_itself(task: Task) -> bool:
    has_failed = task.state.is_failure and not is_node_fault(task)
    return has_failed or task.state is TaskState.COMPLETE


def _failure_in(service: Service, slot: Slot, config: UpdateConfig, now: float) -> SlotFailure | None:
    """Return why the slot counts as broken; each slot counts once."""
    if (failure := update_failure(service, slot.tasks)) is not None:
        return SlotFailure(failure.task_id, failure.cause)
    for task in slot.live:
        if task.spec_version == service.spec_version and is_overdue(service, task, config, now):
            return _failure_of(service, task, config, now)
    return None


def _ended_beside_old_task(service: Service, slot: Slot, config: UpdateConfig, now: float) -> SlotFailure | None:
    """Return the failure of a start-first update's new task that never took over: it failed, or exited with 0."""
    task = slot.newest
    is_of_update = task.spec_version == service.spec_version and task.created_at >= service.update_status.started_at
    if is_of_update and task.state is TaskState.COMPLETE and slot.is_running:
        return _failure_of(service, task, config, now)
    return _failure_in(service, slot, config, now)


def _failure_of(service: Service, task: Task, config: UpdateConfig, now: float) -> SlotFailure:
    if task.state is TaskState.COMPLETE:
        return SlotFailure(task.id, "it exited with status 0 before it could replace the running task")
    problem = lost_port_problem(service, task) if task.is_live else None
    cause = problem.cause if problem else task.status.err or task.status.message
    if is_overdue(service, task, config, now):
        cause = f"did not run within {config.progress_deadline_seconds:g} s: {cause or task.state.name.lower()}"
    return SlotFailure(task.id, cause)


def _waits_for_node_recovery(task: Task) -> bool:
    return task.state is TaskState.PENDING and bool(task.status.node_condition)


def _stalled_slots(
    service: Service, tried: Sequence[Slot], config: UpdateConfig, now: float
) -> dict[SlotKey, SlotFailure]:
    """Return the slots whose newest task a node failed to start, if no new task has started for the progress deadline.

    That ends an update to an image that fits on no node's disk. The slots of a global service have no other node.
    """
    faults = {slot.key: _failure_of(service, slot.newest, config, now) for slot in tried if is_node_fault(slot.newest)}
    if not faults or not config.progress_deadline_seconds or service.spec.mode.is_per_node:
        return {}
    starts = (t.status.running_at for slot in tried for t in slot.tasks if t.spec_version == service.spec_version)
    last_progress = max(service.update_status.started_at or now, *starts)
    allowed = config.progress_deadline_seconds + max(config.delay_seconds, config.monitor_seconds)
    return faults if last_progress + allowed <= now else {}


def is_overdue(service: Service, task: Task, config: UpdateConfig, now: float) -> bool:
    """Whether a task has missed its progress deadline (swarm-pitfalls.md, 36). prefetch.py times a pull."""
    has_prefetch_node = task.prefetch is not None and task.is_prefetching and bool(task.prefetch.node_id)
    is_excused = _waits_for_node_recovery(task) or waits_for_volume_operation(task) or has_prefetch_node
    is_bounded = bool(config.progress_deadline_seconds) and not is_excused
    return is_bounded and task.state < TaskState.RUNNING and _due_at(service, task, config) <= now


def _due_at(service: Service, task: Task, config: UpdateConfig) -> float:
    """Return the deadline by which a task must run. A resumed update restarts the deadline of existing tasks."""
    since = max(task.created_at, task.start_after, service.update_status.started_at)
    return progress_due_at(task, config.progress_deadline_seconds, since=since) + predecessor_stop_seconds(
        service, task
    )


def allowed_by_canary(progress: UpdateProgress, config: UpdateConfig) -> int:
    """Return how many slots may be taken: those of the first step whose slots are not all proven yet.

    Each lapsed slot allows one more slot to be taken.
    """
    finished = progress.proven + len(progress.broken)
    for step in config.canary:
        count = slots_of_step(step, progress.touched)
        if finished < count:
            return count + progress.lapsed
    return progress.touched


def slots_of_step(step: str, slots: int) -> int:
    """Return the number of slots in a canary step: a count, or a percentage of `slots` rounded up."""
    if step.endswith("%"):
        return min(slots, -(-slots * int(step[:-1]) // 100))
    return min(slots, int(step))
