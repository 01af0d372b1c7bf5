"""Restart policy: decide whether and when a dead task's slot gets a new task (pure).

All inputs are in that task: how it ended, and its tracker of the exits before it. So a new leader decides as
the old one would have, and a delay that has begun continues (swarm-pitfalls.md, 23, 24).
"""

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.tasks.restart_tracker import is_recycled, quick_exits_after, restarts_in_window, tracker_of
from pyswarm.common.rules.tasks.servers import NO_SERVER, has_failed_for_good
from pyswarm.common.rules.tasks.task_ends import exit_of, is_node_fault
from pyswarm.common.values.units import whole_number
from pyswarm.manager.core.orchestrator.timestamps import past_timestamp
from pyswarm.proto.model.objects import FIRST_START_LABEL, Service, Task
from pyswarm.proto.model.spec import RestartPolicy
from pyswarm.proto.model.states import RestartCondition, TaskState

CRASH_BACKOFF_SECONDS_MIN = 1.0
"""The smallest base of the crash loop backoff, for policies without a delay."""

NODE_FAULT_BACKOFF_SECONDS_MAX = 30.0

SCHEDULED_RETRIES = 2
"""The `max_attempts` of a scheduled job that sets none. Endless retries would keep its later runs from starting."""


class RestartDecision(Struct, frozen=True):
    """`start_after` is the Unix time at which the new task may run, or None for no new task. `why` is the reason."""

    start_after: float | None
    why: str


def effective_restart_policy(service: Service) -> RestartPolicy:
    """Return the restart policy. For a job, "any" becomes "on-failure", because a completed task is never restarted."""
    policy = service.spec.task_template.restart_policy
    if service.spec.schedule is not None and not policy.max_attempts:
        policy = replace(policy, max_attempts=SCHEDULED_RETRIES, window_seconds=0.0)
    if service.spec.mode.is_job and policy.condition is RestartCondition.ANY:
        return replace(policy, condition=RestartCondition.ON_FAILURE)
    return policy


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


def restart_after_exit(service: Service, dead: Task, *, now: float) -> RestartDecision:
    """Decide on the replacement of a task that ended by itself, after the policy's delay or a crash loop backoff."""
    policy = effective_restart_policy(service)
    ended = f"task {dead.id} ended: {dead.status.err or dead.status.message or dead.state.name.lower()}"
    if is_node_fault(dead):
        why = f"{ended}; its node was at fault ({dead.status.node_condition})"
        return RestartDecision(max(now, retry_after_node_fault(dead, now=now)), why)
    if policy.condition is RestartCondition.NONE:
        return RestartDecision(None, f"{ended}; its restart condition is none")
    if policy.condition is RestartCondition.ON_FAILURE and dead.state is TaskState.COMPLETE:
        return RestartDecision(None, f"{ended}; it is restarted on failure only")
    if policy.condition is RestartCondition.ON_FAILURE and has_failed_for_good(service, dead):
        return RestartDecision(None, f"{ended}; {NO_SERVER}")
    restarts = _restarts(dead, policy)
    if 0 < policy.max_attempts <= restarts:
        return RestartDecision(None, f"{ended}; {restarts} restarts were tried, which is the limit")
    delay = restart_delay(dead, policy)
    reason = f"{ended}; in a crash loop, so it waits {delay:g} s" if delay > policy.delay_seconds else ended
    return RestartDecision(max(now, past_timestamp(dead.status.timestamp, now=now) + delay), reason)


def restart_delay(dead: Task, policy: RestartPolicy) -> float:
    """The default delay is meant for crashes. Any other also spaces the runs of a program that recycles itself."""
    if is_recycled(exit_of(dead)) and policy.delay_seconds == RestartPolicy().delay_seconds:
        return 0.0
    return delay_of(policy, quick_exits_after(tracker_of(dead), dead, policy))


def retry_after_node_fault(dead: Task, *, now: float) -> float:
    """Return when to try again after a node failed to start a task: at once the first time, then with backoff.

    The restart policy does not apply, because the task's program never ran.
    """
    earlier_faults = tracker_of(dead).node_faults
    delay = CRASH_BACKOFF_SECONDS_MIN * 2.0 ** min(earlier_faults - 1, 40) if earlier_faults else 0.0
    return past_timestamp(dead.status.timestamp, now=now) + min(delay, NODE_FAULT_BACKOFF_SECONDS_MAX)


def delay_of(policy: RestartPolicy, crashes: int) -> float:
    """Return the crash loop backoff, which doubles with each consecutive quick exit, up to a limit."""
    if crashes < 2:
        return policy.delay_seconds
    doubled = max(policy.delay_seconds, CRASH_BACKOFF_SECONDS_MIN) * 2.0 ** min(crashes - 1, 40)
    return max(policy.delay_seconds, min(doubled, policy.max_delay_seconds))


def _restarts(dead: Task, policy: RestartPolicy) -> int:
    """Count the restarts of this version in the task's slot, within the policy's window if it has one."""
    tracker = tracker_of(dead)
    return len(restarts_in_window(tracker, dead, policy)) if policy.window_seconds > 0 else tracker.restarts
