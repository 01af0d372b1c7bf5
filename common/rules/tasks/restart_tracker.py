"""Count a task's end in its slot's `RestartTracker`, which the successor then stores (pure).

The restart policy and the health assessment read the counts. Neither looks at earlier tasks.
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.host_folders import lacked_folder
from pyswarm.common.rules.tasks.task_ends import (
    exit_of,
    has_exited,
    is_node_fault,
    ran_seconds,
    was_interrupted,
    was_withdrawn,
)
from pyswarm.proto.model.attempts import EarlierAttempts, LackedFolder, RestartTracker, TaskExit
from pyswarm.proto.model.health import FAILURES_MAX
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.spec import RestartPolicy
from pyswarm.proto.model.states import RestartCondition, TaskState

STABLE_SECONDS: Final = 60.0
"""A task that ends sooner has crashed, and one that has run for this long ends its slot's crash loop."""

RECYCLE_SECONDS_MIN: Final = 10.0
"""A program that exits with status 0 after this long has done so on purpose. Docker then resets its backoff too."""

RESTART_TIMES_MAX: Final = 1000
"""Bounds a task's size. A policy that allows more attempts than this within its window never gives up."""

FAILURE_TIMES_MAX: Final = FAILURES_MAX + 1
"""This many failures of one slot suffice to make its service unstable."""

NO_ATTEMPTS: Final = EarlierAttempts()


def earlier_of(task: Task) -> EarlierAttempts:
    return task.earlier or NO_ATTEMPTS


def tracker_of(task: Task) -> RestartTracker:
    return earlier_of(task).tracker


def tracker_after(service: Service, tracker: RestartTracker, task: Task, *, now: float) -> RestartTracker:
    """Return the tracker for a successor that is created at `now`. `tracker` is that of `task`."""
    if task.state.is_failure:
        failure_times = (*tracker.failure_times, task.status.timestamp)
        tracker = replace(tracker, failure_times=failure_times[-FAILURE_TIMES_MAX:])

    if is_node_fault(task):
        return replace(tracker, node_faults=tracker.node_faults + 1)
    if was_withdrawn(task):
        return _after_withdrawal(tracker, task)

    has_run = bool(task.status.running_at) or task.state is TaskState.COMPLETE
    tracker = replace(tracker, node_faults=0, lacked_folders=() if has_run else tracker.lacked_folders)
    if has_exited(task):
        return _after_exit(service, tracker, task, now)
    return _after_stop(tracker, task, now)


def quick_exits_after(tracker: RestartTracker, exited: Task, policy: RestartPolicy) -> int:
    is_quick = ran_seconds(exited) < max(policy.max_delay_seconds, policy.delay_seconds)
    return tracker.quick_exits + 1 if is_quick and not is_recycled(exit_of(exited)) else 0


def restarts_in_window(tracker: RestartTracker, exited: Task, policy: RestartPolicy) -> tuple[float, ...]:
    """The window ends at the task's exit, not at the time of the call, so a given-up slot is never retried."""
    return tuple(at for at in tracker.restart_times if at >= exited.status.timestamp - policy.window_seconds)


def is_unplanned_exit(service: Service, task: Task) -> bool:
    """A program that should keep running, but exits with status 0 at once, is restarted like one that fails."""
    if task.state is TaskState.COMPLETE and (is_periodic(service) or not restarts_after_success(service)):
        return False
    return has_exited(task) and not is_recycled(exit_of(task))


def is_recycled(exit: TaskExit | None) -> bool:
    """Whether a program has ended on purpose after some work, as workers do to free their memory."""
    return exit is not None and exit.state is TaskState.COMPLETE and exit.ran_seconds >= RECYCLE_SECONDS_MIN


def restarts_after_success(service: Service) -> bool:
    condition = service.spec.task_template.restart_policy.condition
    return condition in (RestartCondition.ANY, RestartCondition.UNSET) and not service.spec.mode.is_job


def is_periodic(service: Service) -> bool:
    """Whether the service imitates a scheduled job, with a restart delay such as `24h`."""
    return service.spec.task_template.restart_policy.delay_seconds > STABLE_SECONDS


def _after_withdrawal(tracker: RestartTracker, task: Task) -> RestartTracker:
    if not (path := lacked_folder(task)):
        return tracker
    others = [folder for folder in tracker.lacked_folders if folder.node_id != task.node_id]
    return replace(tracker, lacked_folders=(*others, LackedFolder(task.node_id, path)))


def _after_exit(service: Service, tracker: RestartTracker, task: Task, now: float) -> RestartTracker:
    policy = service.spec.task_template.restart_policy
    restart_times: tuple[float, ...] = ()
    if policy.max_attempts > 0 and policy.window_seconds > 0:
        restart_times = (*restarts_in_window(tracker, task, policy), now)[-RESTART_TIMES_MAX:]

    is_unplanned = is_unplanned_exit(service, task)
    has_crashed = is_unplanned and ran_seconds(task) < STABLE_SECONDS
    return replace(
        tracker,
        restarts=tracker.restarts + 1,
        restart_times=restart_times,
        quick_exits=quick_exits_after(tracker, task, policy),
        unplanned_exits=tracker.unplanned_exits + 1 if is_unplanned else 0,
        crashes=tracker.crashes + 1 if has_crashed else 0,
        crashing_since=(tracker.crashing_since or task.status.timestamp) if has_crashed else 0.0,
        last_exit=exit_of(task),
        has_completed=tracker.has_completed or task.state is TaskState.COMPLETE,
    )


def _after_stop(tracker: RestartTracker, task: Task, now: float) -> RestartTracker:
    """A task that is stopped soon after its start has not shown that a crash loop is over."""
    was_stable = bool(task.status.running_at) and now >= task.status.running_at + STABLE_SECONDS
    if was_stable:
        return replace(tracker, quick_exits=0, unplanned_exits=0, crashes=0, crashing_since=0.0, last_exit=None)
    return tracker if was_interrupted(task) else replace(tracker, quick_exits=0)
