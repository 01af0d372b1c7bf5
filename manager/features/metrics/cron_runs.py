"""Decide from when a run of a scheduled job counts as hung (pure). The exporter and the leader's alert share this."""

from typing import Final, NamedTuple

from pyswarm.common.values.cron import next_run_time
from pyswarm.proto.model.objects import JobStatus, Service
from pyswarm.proto.model.states import JobState

PATIENCE_SECONDS_MIN: Final = 600.0
PATIENCE_SECONDS_MAX: Final = 3600.0
FIRST_PATIENCE_SECONDS_MAX: Final = 86400.0
"""Takes the place of `PATIENCE_SECONDS_MAX` while no completed run shows how long the job needs."""

USUAL_DURATION_FACTOR: Final = 3


class OverdueRun(NamedTuple):
    run: JobStatus
    at: float


def overdue_run(service: Service) -> OverdueRun | None:
    """Return the oldest active run, and when it is or will be overdue. A job with a time limit fails instead.

    A run has time until the next one is due, within the bounds above, and at least a multiple of its usual duration.
    """
    schedule = service.spec.schedule
    if schedule is None or service.spec.time_limit_seconds or service.is_stopped:
        return None
    runs = (*service.runs, service.job_status)
    run = next((run for run in runs if run.is_active and run.started_at), None)
    if run is None:
        return None
    durations = [each.ended_at - each.started_at for each in runs if each.state is JobState.COMPLETE]
    until_next = next_run_time(schedule, run.started_at) - run.started_at
    bounded = min(until_next, PATIENCE_SECONDS_MAX if durations else FIRST_PATIENCE_SECONDS_MAX)
    patience = max(bounded, PATIENCE_SECONDS_MIN, USUAL_DURATION_FACTOR * max(durations, default=0.0))
    return OverdueRun(run, run.started_at + patience)
