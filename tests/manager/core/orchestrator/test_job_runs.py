"""A job runs when it should and once, and a run that fails or is missed shows."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.world import WORK_SECONDS, World
from msgspec.structs import replace

from pyswarm.common.rules.tasks.health import assess
from pyswarm.common.specs.storage.failover import ALWAYS, FAILOVER_LABEL
from pyswarm.common.values.cron import next_run_time
from pyswarm.manager.core.operations.services import changed_service, stop_or_start_service, update_service
from pyswarm.manager.store.changes import Delete
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.health import HealthReason
from pyswarm.proto.model.spec import CronSchedule, ReplicatedJob
from pyswarm.proto.model.states import Concurrency, JobState, TaskState

NIGHTLY = CronSchedule("0 3 * * *")


def with_job(schedule=NIGHTLY, **changes):
    world = World(nodes=2)
    world.create(replace(a_service_spec("report", job=ReplicatedJob(1, 1), schedule=schedule), **changes))
    world.run_for(1)
    return world


def forced(world):
    spec = world.service("report").spec
    return replace(spec, task_template=replace(spec.task_template, force_update=spec.task_template.force_update + 1))


def running_job(schedule=NIGHTLY, **changes):
    world = with_job(schedule, **changes)
    if schedule is not None:
        world.update(forced(world))
        world.run_for(1)
    (task,) = world.running("report")
    return world, task


def until_due(world, seconds_after):
    now = world.clock.now()
    world.run_for(next_run_time(NIGHTLY, now) + seconds_after - now)


def health(world):
    return assess(
        world.service("report"), world.tasks("report"), desired=1, lost_node_ids=world.dead, now=world.clock.now()
    ).health


def test_a_recreation_or_a_rollback_does_not_run_a_scheduled_job():
    world = with_job()
    world.apply(changed_service(world.snapshot, world.service("report"), forced(world), rollback=False))
    for _ in range(2):
        world.run_for(60)
        service = world.service("report")
        world.apply(update_service(world.snapshot, service.id, 0, service.spec, hooks=(), rollback=True).changes)
    world.run_for(60)
    assert world.tasks("report") == ()


def test_a_manual_run_is_refused_while_another_run_is_active():
    world, _ = running_job()
    with pytest.raises(FailedPrecondition, match="run 1 of job report is still active"):
        world.update(forced(world))

    world.run_for(WORK_SECONDS + 1)
    world.update(forced(world))
    world.run_for(WORK_SECONDS + 1)
    assert [task.state for task in world.tasks("report")] == [TaskState.COMPLETE] * 2


def test_a_manual_run_of_a_stopped_job_is_its_interrupted_run():
    world, _ = running_job()
    world.apply(stop_or_start_service(world.snapshot, world.service("report").id, is_stopped=True).changes)
    world.run_for(5)
    world.update(forced(world))
    world.run_for(60)
    status = world.service("report").job_status
    assert (status.iteration, status.state) == (1, JobState.COMPLETE)


@pytest.mark.parametrize("schedule", [None, replace(NIGHTLY, concurrency=Concurrency.REPLACE)])
def test_a_run_that_replaces_another_waits_until_that_has_stopped(schedule):
    world, first = running_job(schedule)
    world.dead.add(first.node_id)
    world.update(forced(world))
    world.run_for(5)
    assert [task.id for task in world.tasks("report")] == [first.id]

    world.dead.clear()
    world.run_for(60)
    service = world.service("report")
    assert (service.job_status.iteration, service.job_status.state) == (2, JobState.COMPLETE)
    assert all(run.ended_at for run in service.runs)


@pytest.mark.parametrize("schedule", [NIGHTLY, None])
def test_a_run_whose_node_is_silent_has_one_copy_and_completes_there(schedule):
    world, task = running_job(schedule)
    world.kill(task.node_id)
    world.run_for(15)
    assert [each.id for each in world.tasks("report")] == [task.id]
    assert "may still run on node" in world.service("report").job_status.message
    assert "pyswarm node rm" in health(world).cause

    world.reconnect(task.node_id)
    world.run_for(60)
    assert [(each.id, each.state) for each in world.tasks("report")] == [(task.id, TaskState.COMPLETE)]
    assert world.service("report").job_status.state is JobState.COMPLETE


@pytest.mark.parametrize("proof", ["boot", "removal"])
def test_a_run_is_tried_again_once_its_task_is_known_to_have_stopped(proof):
    world, task = running_job()
    world.kill(task.node_id)
    world.run_for(15)
    if proof == "boot":
        world.boot(task.node_id)
    else:
        world.apply([Delete("node", task.node_id)])
    world.run_for(60)
    assert world.service("report").job_status.state is JobState.COMPLETE


def test_the_next_run_waits_for_a_timed_out_run_on_a_silent_node():
    world, task = running_job(time_limit_seconds=30.0)
    world.kill(task.node_id)
    world.run_for(60)
    world.update(forced(world))
    world.run_for(15)
    assert [each.id for each in world.tasks("report")] == [task.id]


@pytest.mark.parametrize(
    "changes",
    [
        {"labels": {FAILOVER_LABEL: ALWAYS}},
        {"labels": {FAILOVER_LABEL: ALWAYS}, "schedule": None},
        {"schedule": replace(NIGHTLY, concurrency=Concurrency.ALLOW)},
    ],
)
def test_a_job_that_may_overlap_leaves_a_silent_node_at_once(changes):
    world, task = running_job(**changes)
    world.kill(task.node_id)
    world.run_for(1)
    assert len(world.running("report")) == 1


def test_a_failing_run_ends_after_three_attempts_and_the_next_one_runs():
    world = with_job()
    world.broken.add(world.service("report").spec.task_template.container_spec.image)
    until_due(world, 600)
    assert len(world.tasks("report")) == 3
    assert health(world).reason == HealthReason.JOB_FAILED

    world.broken.clear()
    until_due(world, 60)
    status = world.service("report").job_status
    assert (status.iteration, status.state) == (2, JobState.COMPLETE)


def test_a_missed_run_shows_until_the_job_runs_again():
    world = with_job()
    world.clock.advance(next_run_time(NIGHTLY, world.clock.now()) + 3600 - world.clock.now())
    world.run_for(1)
    assert (health(world).reason, health(world).message) == (HealthReason.JOB_FAILED, "its last run was missed")

    world.update(forced(world))
    world.run_for(60)
    assert health(world).reason == HealthReason.SCHEDULED
