"""Managers that are restored from an older state repeat no run of a job."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.restored_world import RestoredWorld
from lib.worlds.world import WORK_SECONDS
from msgspec.structs import replace

from pyswarm.common.rules.tasks.health import last_ended_run
from pyswarm.common.values.cron import next_run_time
from pyswarm.proto.model.spec import CronSchedule, ReplicatedJob
from pyswarm.proto.model.states import JobState, TaskState

NIGHTLY = CronSchedule("0 3 * * *")
NODES = ("n1", "n2", "n3")


def with_job() -> RestoredWorld:
    world = RestoredWorld()
    world.create(a_service_spec("report", job=ReplicatedJob(1, 1), schedule=NIGHTLY))
    world.run_for(1)
    return world


def run_now(world: RestoredWorld) -> None:
    spec = world.service("report").spec
    template = replace(spec.task_template, force_update=spec.task_template.force_update + 1)
    world.update(replace(spec, task_template=template))


def test_a_time_that_was_due_before_the_restore_is_missed() -> None:
    world = with_job()
    backup = world.back_up()
    world.run_for(next_run_time(NIGHTLY, world.clock.now()) - world.clock.now() + WORK_SECONDS + 5)
    assert world.service("report").job_status.state is JobState.COMPLETE

    world.restore(backup)
    world.report(*NODES)
    assert world.tasks("report") == ()
    assert "do not know whether it has run" in world.service("report").cron.message


def with_run(schedule: CronSchedule | None, completions: int = 1) -> RestoredWorld:
    """Return a job whose run has been requested, and has no task yet."""
    world = RestoredWorld()
    world.create(a_service_spec("report", job=ReplicatedJob(1, completions), schedule=schedule))
    if schedule is not None:
        world.run_for(1)
        run_now(world)
    return world


@pytest.mark.parametrize("schedule", [NIGHTLY, None])
@pytest.mark.parametrize("since", ["it started", "its task was deleted", "its node was lost"])
def test_a_run_that_has_completed_since_the_backup_is_not_repeated(schedule: CronSchedule | None, since: str) -> None:
    world = with_run(schedule)
    if since != "it started":
        world.run_for(1)
    backup, known = world.snapshot, world.tasks("report")
    world.run_for(WORK_SECONDS + 5)

    world.restore(backup)
    if since == "its task was deleted":
        world.disks[known[0].node_id].inventory.ClearField("tasks")
    elif since == "its node was lost":
        world.remove_node(known[0].node_id)
    world.report(*(node.id for node in world.snapshot.nodes()))
    world.run_for(60)
    assert {task.id for task in world.tasks("report")} <= {task.id for task in known}
    assert not any(task.is_live or task.state is TaskState.COMPLETE for task in world.tasks("report"))
    assert world.service("report").job_status.state is JobState.FAILED
    assert "its outcome is unknown" in world.service("report").job_status.message

    run_now(world)
    world.run_for(WORK_SECONDS + 5)
    assert world.service("report").job_status.state is JobState.COMPLETE


def test_a_restored_run_does_not_repeat_its_later_completions() -> None:
    world = with_run(None, completions=2)
    world.run_for(1)
    backup, (first,) = world.snapshot, world.tasks("report")
    world.run_for(2 * WORK_SECONDS + 5)

    world.restore(backup)
    world.report(*NODES)
    world.run_for(60)
    assert [(task.id, task.state) for task in world.tasks("report")] == [(first.id, TaskState.COMPLETE)]
    assert world.service("report").job_status.state is JobState.FAILED


def test_a_later_run_of_a_job_without_a_schedule_that_the_restore_cuts_short_has_failed() -> None:
    world = with_run(None)
    world.run_for(WORK_SECONDS + 5)
    backup = world.back_up()
    run_now(world)
    world.run_for(1)

    world.restore(backup)
    world.report(*NODES)
    world.run_for(60)
    status = world.service("report").job_status
    assert (status.iteration, status.state) == (2, JobState.FAILED)
    assert not any(task.is_live for task in world.tasks("report") if task.state is not TaskState.COMPLETE)


def test_a_run_that_a_node_still_has_goes_on() -> None:
    world = with_job()
    run_now(world)
    world.run_for(1)
    world.restore(world.snapshot)
    world.report(*NODES)
    world.run_for(WORK_SECONDS + 5)
    assert world.service("report").job_status.state is JobState.COMPLETE


def test_a_new_run_waits_for_the_task_of_a_run_that_the_backup_lacks() -> None:
    world = with_job()
    backup = world.back_up()
    run_now(world)
    world.run_for(1)
    (first,) = world.running("report")

    world.restore(backup)
    world.report(*(id for id in NODES if id != first.node_id))
    run_now(world)
    world.run_for(120)
    assert not any(task.node_id for task in world.tasks("report"))

    world.connect(first.node_id)
    world.run_for(5)
    assert [task.id for task in world.tasks("report") if task.node_id] == [first.id]

    world.dead.clear()
    world.run_for(WORK_SECONDS + 5)
    assert world.service("report").job_status.state is JobState.COMPLETE


@pytest.mark.parametrize("has_run_before", [True, False])
def test_a_run_that_the_restore_cuts_short_has_failed(has_run_before: bool) -> None:
    world = with_job()
    if has_run_before:
        run_now(world)
        world.run_for(WORK_SECONDS + 5)
    backup = world.back_up()
    run_now(world)
    world.run_for(1)
    iteration = world.service("report").job_status.iteration

    world.restore(backup)
    world.report(*NODES)
    run = last_ended_run(world.service("report"))  # the alert is about this one
    assert run is not None
    assert (run.iteration, run.state) == (iteration, JobState.FAILED)
    assert "it was stopped" in run.message
    assert not any(task.is_live for task in world.tasks("report"))

    run_now(world)
    world.run_for(WORK_SECONDS + 5)
    assert world.service("report").job_status.state is JobState.COMPLETE
