"""Restart policy: decide whether and when a dead task's slot gets a new task (pure).

All inputs are in the store: how the task ended, how many preceded it in its slot, and when. So a new leader decides as
the old one would have, and a delay that has begun continues (swarm-pitfalls.md, 23, 24).
"""

from itertools import takewhile

from msgspec import Struct

from pyswarm.common.values.units import whole_number
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.orchestrator.timestamps import past_timestamp
from pyswarm.manager.core.tasks.conditions import counts_as_attempt, is_node_fault, was_withdrawn
from pyswarm.proto.model.objects import FIRST_START_LABEL, Service, Task
from pyswarm.proto.model.spec import RestartPolicy
from pyswarm.proto.model.states import RestartCondition, TaskState

CRASH_BACKOFF_SECONDS_MIN = 1.0
"""The smallest base of the crash loop backoff, for policies without a delay."""

NODE_FAULT_BACKOFF_SECONDS_MAX = 30.0


class RestartDecision(Struct, frozen=True):
    """`start_after` is the Unix time at which the new task may run, or None for no new task. `why` is the reason."""

    start_after: float | None
    why: str


def first_start_time(service: Service, *, now: float) -> float:
    """Return when the first task of a slot may start. A migrated service may be in the middle of its restart delay."""
    text = service.spec.labels.get(FIRST_START_LABEL)
    start_at = (text and whole_number(text, maximum=2**40)) or 0
    return max(now, min(start_at, now + service.spec.task_template.restart_policy.delay_seconds))


def restart_after_node_loss(policy: RestartPolicy, *, now: float, why: str) -> RestartDecision:
    """A task that was fine but whose node is lost or drained is replaced at once: the delay is for crash loops."""
    if policy.condition is RestartCondition.NONE:
        return RestartDecision(None, f"{why}, and its restart condition is none")
    return RestartDecision(now, why)


def restart_after_exit(slot: Slot, dead: Task, policy: RestartPolicy, *, now: float) -> RestartDecision:
    """Decide on the replacement of a task that ended by itself, after the policy's delay or a crash loop backoff."""
    ended = f"task {dead.id} ended: {dead.status.err or dead.status.message or dead.state.name.lower()}"
    if is_node_fault(dead):
        why = f"{ended}; its node was at fault ({dead.status.node_condition})"
        return RestartDecision(max(now, retry_after_node_fault(slot, dead, now=now)), why)
    if policy.condition is RestartCondition.NONE:
        return RestartDecision(None, f"{ended}; its restart condition is none")
    if policy.condition is RestartCondition.ON_FAILURE and dead.state is TaskState.COMPLETE:
        return RestartDecision(None, f"{ended}; it is restarted on failure only")
    restarts = _restarts(slot, dead, policy)
    if 0 < policy.max_attempts <= restarts:
        return RestartDecision(None, f"{ended}; {restarts} restarts were tried, which is the limit")
    delay = restart_delay(slot, dead, policy)
    reason = f"{ended}; in a crash loop, so it waits {delay:g} s" if delay > policy.delay_seconds else ended
    return RestartDecision(max(now, past_timestamp(dead.status.timestamp, now=now) + delay), reason)


def restart_delay(slot: Slot, dead: Task, policy: RestartPolicy) -> float:
    return delay_of(policy, recent_crashes(slot, dead, policy))


def retry_after_node_fault(slot: Slot, dead: Task, *, now: float) -> float:
    """Return when to try again after a node failed to start a task: at once the first time, then with backoff.

    The restart policy does not apply, because the task's program never ran.
    """
    history = [task for task in slot.tasks if task.attempt <= dead.attempt and not was_withdrawn(task)]
    faults = sum(1 for _ in takewhile(is_node_fault, reversed(history)))
    # The history limit may have removed earlier tasks that failed in the same way. Attempt numbers show the gap.
    previous_attempt = history[-faults - 1].attempt if faults < len(history) else -1
    missing = dead.attempt - previous_attempt - sum(previous_attempt < t.attempt <= dead.attempt for t in slot.tasks)
    faults += min(missing, 3)
    delay = (
        0.0
        if faults < 2
        else min(CRASH_BACKOFF_SECONDS_MIN * 2.0 ** min(faults - 2, 40), NODE_FAULT_BACKOFF_SECONDS_MAX)
    )
    return past_timestamp(dead.status.timestamp, now=now) + delay


def delay_of(policy: RestartPolicy, crashes: int) -> float:
    """Return the crash loop backoff, which doubles with each consecutive quick exit, up to a limit."""
    if crashes < 2:
        return policy.delay_seconds
    doubled = max(policy.delay_seconds, CRASH_BACKOFF_SECONDS_MIN) * 2.0 ** min(crashes - 1, 40)
    return max(policy.delay_seconds, min(doubled, policy.max_delay_seconds))


def recent_crashes(slot: Slot, dead: Task, policy: RestartPolicy) -> int:
    """Count the slot's latest tasks of this version, including `dead`, that ran for less than the maximum delay."""
    count = 0
    for task in reversed([t for t in _attempts(slot, dead) if t.state.is_terminal]):
        ran = task.status.timestamp - task.status.running_at if task.status.running_at else 0.0
        ended_by_itself = task.state.is_failure or task.state is TaskState.COMPLETE
        if not ended_by_itself or ran >= max(policy.max_delay_seconds, policy.delay_seconds):
            break
        count += 1
    return count


def _restarts(slot: Slot, dead: Task, policy: RestartPolicy) -> int:
    """Count the restarts of this version of the task in this slot, within the policy's window if it has one.

    The window ends at the task's death, not at the time of the call, so a given-up slot is never retried.
    """
    restarted = _attempts(slot, dead)[1:]
    if policy.window_seconds > 0:
        restarted = [t for t in restarted if t.created_at >= dead.status.timestamp - policy.window_seconds]
    return len(restarted)


def _attempts(slot: Slot, dead: Task) -> list[Task]:
    return [task for task in slot.tasks if task.spec_version == dead.spec_version and counts_as_attempt(task)]
