"""A job's run fails when its time limit passes, whichever manager leads."""

from lib.specs.builders import a_node, a_service_spec
from lib.worlds.world import WORK_SECONDS, World
from msgspec.structs import replace

from pyswarm.common.validation.specs import service_problems
from pyswarm.common.values.cron import next_run_time
from pyswarm.manager.api.explain.restarts import empty_slots
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.store.changes import Create
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.spec import CronSchedule, GlobalJob, ReplicatedJob, ServiceSpec
from pyswarm.proto.model.states import JobState, TaskState

LIMIT = 60.0
REASON = "its run exceeded the time limit of 1m"


def limited(job: ReplicatedJob | GlobalJob | None, schedule: CronSchedule | None = None) -> ServiceSpec:
    return replace(a_service_spec("job", job=job, schedule=schedule), time_limit_seconds=LIMIT)


def run_for(world: World, seconds: float) -> None:
    end = world.clock.now() + seconds
    while (before := world.clock.now()) < end:
        if world.round(not_after=end) is None or world.clock.now() == before:
            world.clock.advance(end - before)


def hanging(spec: ServiceSpec) -> World:
    world = World(nodes=1)
    world.dead.add("n1")
    world.create(spec)
    return world


def test_the_run_fails_and_its_task_is_stopped_and_not_retried():
    world = hanging(limited(ReplicatedJob(1, 2)))
    run_for(world, LIMIT - 1)
    assert world.service("job").job_status.state is JobState.RUNNING
    run_for(world, 2)
    (task,), service = world.tasks("job"), world.service("job")
    assert (service.job_status.state, service.job_status.message) == (JobState.FAILED, REASON)
    assert (task.desired_state, task.stop_why) == (TaskState.SHUTDOWN, REASON)

    world.apply(fold(world.snapshot, [Report("n1", task.id, TaskStatus(TaskState.SHUTDOWN))], now=0).changes)
    world.dead.clear()
    run_for(world, 10 * LIMIT)
    (task,) = world.tasks("job")
    assert (task.state, task.status.err) == (TaskState.FAILED, REASON)
    assert world.service("job").job_status == service.job_status
    (slot,) = empty_slots(world.snapshot, service, [task]).values()
    assert (slot.cause, slot.is_final, "--time-limit" in slot.remedy) == (REASON, True, True)


def test_a_new_leader_finds_the_deadline_in_the_store():
    world = hanging(limited(ReplicatedJob()))
    run_for(world, 5)
    service = world.service("job")
    plan = reconcile(world.snapshot, service, now=world.clock.now() + 30, new_id=world.new_id)
    assert (plan.changes, plan.recheck_at) == ((), service.job_status.started_at + LIMIT)


def test_the_limit_covers_all_tasks_of_a_run():
    world = World(nodes=1)
    world.create(limited(ReplicatedJob(1, int(2 * LIMIT / WORK_SECONDS))))
    run_for(world, 3 * LIMIT)
    assert world.service("job").job_status.state is JobState.FAILED


def test_a_completed_global_job_gets_new_time_for_a_new_node():
    world = World(nodes=1)
    world.create(limited(GlobalJob()))
    run_for(world, 3 * LIMIT)
    world.apply([Create(a_node("n2", version=0))])
    run_for(world, 3 * LIMIT)
    assert [task.state for task in world.tasks("job")] == [TaskState.COMPLETE] * 2
    assert world.service("job").job_status.state is JobState.COMPLETE


def test_a_schedule_continues_after_a_run_that_hung():
    schedule = CronSchedule("*/5 * * * *")
    world = hanging(limited(ReplicatedJob(), schedule))
    run_for(world, next_run_time(schedule, world.clock.now()) - world.clock.now() + LIMIT + 1)
    world.dead.clear()
    run_for(world, 300)
    service = world.service("job")
    assert [run.state for run in (*service.runs, service.job_status)] == [JobState.FAILED, JobState.COMPLETE]


def test_only_jobs_have_a_limit():
    assert [problem.message for problem in service_problems(limited(None))] == ["only jobs can have a time limit"]


def test_the_limit_leaves_completed_tasks_as_they_are():
    world = World(nodes=1)
    world.create(limited(ReplicatedJob(1, int(2 * LIMIT / WORK_SECONDS))))
    run_for(world, 3 * LIMIT)
    reasons = [task.stop_why for task in world.tasks("job") if task.state is TaskState.COMPLETE]
    assert reasons
    assert REASON not in reasons[:-1]
