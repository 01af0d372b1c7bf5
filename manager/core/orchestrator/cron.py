"""Cron scheduling: decide when a scheduled job runs next, and reconcile its runs (pure).

A run begins with a change of the service that also records how far the schedule has been processed, so no scheduled
time is handled twice, whichever manager leads. Each run is then reconciled as a job (jobs.py). A run that is due while
an earlier one is active is missed, runs concurrently, or replaces it (run_guard.py). A run that no leader started in
time is missed once its window is over. Finished runs are retained up to the schedule's history limits.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.values.cron import last_run_time, next_run_time
from pyswarm.manager.core.health.current_tasks import current_tasks
from pyswarm.manager.core.orchestrator.jobs import plan_run
from pyswarm.manager.core.tasks.run_guard import blocking_run
from pyswarm.manager.core.tasks.transitions import with_desired_state
from pyswarm.manager.store.changes import Change, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import CronStatus, JobStatus, Service, Task
from pyswarm.proto.model.spec import CronSchedule
from pyswarm.proto.model.states import Concurrency, JobState, TaskState

CLOCK_SECONDS_MAX = 3600.0
"""A schedule's last processed time may be this far in the future; any further means that the clock was wrong. Within
the limit, the job waits for the clock to catch up, because the runs in between have already happened.
"""


class _ScheduleStep(Struct, frozen=True):
    """The service after advancing its schedule; `recheck_at` is the next scheduled time."""

    service: Service
    recheck_at: float | None
    why: str = ""


def reconcile_scheduled(snapshot: Snapshot, service: Service, *, now: float, new_id: NewId) -> Plan:
    """Return the next changes of a scheduled job. Repeated calls converge until its next scheduled time."""
    schedule = service.spec.schedule
    assert schedule is not None
    restored_at = 0.0 if snapshot.cluster is None else snapshot.cluster.restored_at
    step = _advance_schedule(service, schedule, now, restored_at=restored_at)
    if step.service != service:
        return Plan((Update(step.service),), step.recheck_at, step.why)

    tasks_by_run: defaultdict[int, dict[str, Task]] = defaultdict(dict)
    tasks = current_tasks(snapshot, service)
    for task in tasks:
        tasks_by_run[task.job_iteration][task.id] = task

    unfinished = [task for task in tasks if not task.state.is_terminal]
    changes: list[Change] = []
    recheck_times = [step.recheck_at]
    reasons: list[str] = []
    runs: list[JobStatus] = []
    for run in (*service.runs, service.job_status):
        run_tasks = tasks_by_run.pop(run.iteration, {})
        if run.is_active:
            plan = plan_run(
                snapshot, replace(service, job_status=run), run_tasks, all_tasks=unfinished, now=now, new_id=new_id
            )
            changes += plan.changes
            recheck_times.append(plan.recheck_at)
            runs.append(plan.status)
            if plan.changes:
                reasons.append(plan.why)
        else:
            changes += _stop_tasks(run_tasks.values(), f"run {run.iteration} has ended")
            runs.append(run if run.ended_at or not run.iteration else replace(run, ended_at=now))

    # The remaining tasks belong to runs that the service no longer lists.
    for run_tasks in tasks_by_run.values():
        changes += _stop_tasks(run_tasks.values(), "its run is forgotten")

    *earlier_runs, latest_run = runs
    after = replace(service, runs=_retained_runs(schedule, earlier_runs), job_status=latest_run)
    if after != service:
        changes.insert(0, Update(after))
    recheck_at = min((at for at in recheck_times if at is not None), default=None)
    return Plan(tuple(changes), recheck_at, "; ".join(reasons))


def with_manual_run(service: Service) -> Service:
    """Begin a run now, which also makes up for a missed one. Raises FailedPrecondition if another run forbids it."""
    schedule, name = service.spec.schedule, service.spec.name
    assert schedule is not None
    if (active := blocking_run(service)) is not None:
        raise FailedPrecondition(
            f"run {active.iteration} of job {name} is still active, and its concurrency is forbid",
            remedy=f"Wait until it has ended: `pyswarm why {name}` shows what it does. "
            "To stop it and run the job anew, set `--cron-concurrency replace`.",
        )
    return _with_new_run(replace(service, cron=replace(service.cron, message="")), schedule, 0.0)


def _advance_schedule(service: Service, schedule: CronSchedule, now: float, *, restored_at: float) -> _ScheduleStep:
    """Advance the schedule to `now`, and start a run if one is due."""
    status = service.cron
    if schedule.suspended:
        # Times during the suspension do not count as missed: the schedule restarts when it ends.
        return _ScheduleStep(replace(service, cron=CronStatus(forced=status.forced)), None, "the schedule is suspended")

    recheck_at = next_run_time(schedule, now)
    if not status.since:
        return _ScheduleStep(replace(service, cron=replace(status, since=now)), recheck_at, "it is scheduled")

    processed_until = max(status.since, status.last_at)
    if processed_until > now + CLOCK_SECONDS_MAX:
        reset = replace(service, cron=CronStatus(since=now, forced=status.forced))
        return _ScheduleStep(reset, recheck_at, "the clock was set back: the schedule is followed from now on")

    scheduled_at = last_run_time(schedule, now)
    if scheduled_at <= processed_until:
        return _ScheduleStep(service, recheck_at)

    skip_reason = _skip_reason(service, schedule, scheduled_at, now, restored_at=restored_at)
    advanced = replace(service, cron=replace(status, last_at=scheduled_at, message=skip_reason))
    if skip_reason:
        return _ScheduleStep(advanced, recheck_at, f"no run: {skip_reason}")
    return _ScheduleStep(_with_new_run(advanced, schedule, scheduled_at), recheck_at, "a run is due")


def _skip_reason(
    service: Service, schedule: CronSchedule, scheduled_at: float, now: float, *, restored_at: float
) -> str:
    if scheduled_at <= restored_at <= now:
        return "the managers were restored from a state before that time, and do not know whether it has run"

    late = now - scheduled_at
    if late > schedule.missed_run_window_seconds:
        return f"it was missed by {late:.0f} s, and the window is {schedule.missed_run_window_seconds:g} s"
    active = blocking_run(service)
    return "" if active is None else f"run {active.iteration} was still active"


def _with_new_run(service: Service, schedule: CronSchedule, scheduled_at: float) -> Service:
    """The reconciler stamps the new run's start, and the end of those that it replaces."""
    number = service.job_status.iteration + 1
    earlier = [run for run in (*service.runs, service.job_status) if run.iteration]
    if schedule.concurrency is Concurrency.REPLACE:
        message = f"run {number} took its place"
        earlier = [replace(run, state=JobState.FAILED, message=message) if run.is_active else run for run in earlier]
    return replace(
        service,
        runs=_retained_runs(schedule, earlier),
        job_status=JobStatus(iteration=number, scheduled_at=scheduled_at),
    )


def _retained_runs(schedule: CronSchedule, runs: Sequence[JobStatus]) -> tuple[JobStatus, ...]:
    """Return the runs that are active, and the latest completed and failed ones, in order."""
    retained = {run.iteration for run in runs if run.is_active}
    for state, count in ((JobState.COMPLETE, schedule.keep_completed), (JobState.FAILED, schedule.keep_failed)):
        ended = [run.iteration for run in runs if run.state is state]
        retained |= set(ended[len(ended) - count :] if count < len(ended) else ended)
    return tuple(run for run in runs if run.iteration in retained)


def _stop_tasks(tasks: Iterable[Task], why: str) -> list[Change]:
    """Shut down running and failed tasks, so that the reaper counts them."""
    to_stop = [t for t in tasks if t.is_wanted and t.state is not TaskState.COMPLETE]
    return [Update(with_desired_state(task, TaskState.SHUTDOWN, why)) for task in to_stop]
