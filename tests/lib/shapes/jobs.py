"""Jobs and schedules."""

from typing import Any

from lib.shapes.parts import NOW, Work, nodes, nodes_for, reconciled, replicas, shape
from lib.specs.builders import a_service
from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.proto.model.objects import CronStatus, JobStatus, Service
from pyswarm.proto.model.spec import CronSchedule, GlobalJob, ReplicatedJob
from pyswarm.proto.model.states import (
    Concurrency,
    JobState,
    TaskState,
)


def a_job(size: int, *, iteration: int = 1, **of_job: Any) -> Service:
    service = a_service("job", job=ReplicatedJob(total_completions=size, **of_job))
    return replace(service, job_status=JobStatus(iteration=iteration, started_at=NOW - 10, state=JobState.RUNNING))


@shape(reconcile, "a job begins")
def _(size: int) -> Work:
    return reconciled(a_job(size), nodes_for(size))


@shape(reconcile, "a job is half done")
def _(size: int) -> Work:
    job, places = a_job(size, max_concurrent=50), nodes_for(size)
    done = replicas(job, size // 2, places, state=TaskState.COMPLETE, desired=TaskState.COMPLETE)
    return reconciled(job, places, [replace(t, job_iteration=1) for t in done])


@shape(reconcile, "a job whose tasks have failed")
def _(size: int) -> Work:
    job, places = a_job(size), nodes_for(size)
    failed = replicas(job, size, places, state=TaskState.FAILED, desired=TaskState.COMPLETE, since=NOW - 1)
    return reconciled(job, places, [replace(t, job_iteration=1) for t in failed])


@shape(reconcile, "a global job")
def _(size: int) -> Work:
    job = replace(a_service("job", job=GlobalJob()), job_status=JobStatus(iteration=1))
    return reconciled(job, nodes(size))


@shape(reconcile, "a schedule with a long history")
def _(size: int) -> Work:
    schedule = CronSchedule("* * * * *", keep_completed=size, keep_failed=size)
    runs = [JobStatus(iteration=n, state=JobState.COMPLETE) for n in range(1, size + 1)]
    job = a_service("job", job=ReplicatedJob(total_completions=1), schedule=schedule)
    job = replace(job, cron=CronStatus(since=1.0, last_at=NOW), runs=tuple(runs[:-1]), job_status=runs[-1])
    tasks = replicas(job, size, nodes(1), state=TaskState.COMPLETE, desired=TaskState.COMPLETE)
    return reconciled(job, nodes(1), [replace(t, slot=1, job_iteration=t.slot) for t in tasks])


@shape(reconcile, "a schedule whose runs are all active")
def _(size: int) -> Work:
    schedule = CronSchedule("* * * * *", concurrency=Concurrency.ALLOW)
    runs = [JobStatus(iteration=n, state=JobState.RUNNING, started_at=1.0) for n in range(1, size + 1)]
    job, places = a_service("job", job=ReplicatedJob(total_completions=1), schedule=schedule), nodes_for(size)
    job = replace(job, cron=CronStatus(since=1.0, last_at=NOW), runs=tuple(runs[:-1]), job_status=runs[-1])
    tasks = replicas(job, size, places, desired=TaskState.COMPLETE)
    return reconciled(job, places, [replace(t, slot=1, job_iteration=t.slot) for t in tasks])
