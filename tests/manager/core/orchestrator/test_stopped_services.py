"""A stopped service runs nothing and keeps its spec, and gets back what it had when it is started."""

import pytest
from lib.managers.features import apply_stack, rollback_stack
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.operations.services import record_pulled_images, stop_or_start_service, update_service
from pyswarm.manager.core.releases.history import rollback_target
from pyswarm.manager.features.metrics.cron_runs import overdue_run
from pyswarm.proto.model.health import HealthReason
from pyswarm.proto.model.objects import STACK_LABEL, AsSent
from pyswarm.proto.model.spec import (
    CronSchedule,
    Dependency,
    GlobalMode,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
)
from pyswarm.proto.model.states import (
    FailureAction,
    JobState,
    RestartCondition,
    StartCondition,
    TaskState,
    UpdateOrder,
    UpdateState,
)

JOB = ServiceMode(replicated_job=ReplicatedJob(total_completions=1))


@pytest.fixture
def world() -> World:
    return World()


def set_stopped(world: World, *names: str, is_stopped: bool) -> None:
    for name in names:
        world.apply(stop_or_start_service(world.snapshot, world.service(name).id, is_stopped=is_stopped).changes)
    world.run_for(30)


def never_restarted(spec: ServiceSpec) -> ServiceSpec:
    policy = RestartPolicy(condition=RestartCondition.NONE)
    return replace(spec, task_template=replace(spec.task_template, restart_policy=policy))


def deploy(world: World, image: str) -> None:
    spec = replace(a_service_spec("shop_web", image=image), labels={STACK_LABEL: "shop"})
    world.apply(apply_stack(world.snapshot, "shop", [spec], prune=False, new_id=world.new_id, hooks=())[0].changes)
    world.settle()


@pytest.mark.parametrize(("mode", "count"), [(None, 2), (ServiceMode(global_mode=GlobalMode()), 3), (JOB, 1)])
def test_start_brings_back_the_stopped_tasks_whatever_the_restart_policy(
    world: World, mode: ServiceMode | None, count: int
) -> None:
    spec = never_restarted(a_service_spec("web", replicas=2))
    world.unwell.add(spec.task_template.container_spec.image)  # keeps the job from completing
    before = world.create(replace(spec, mode=mode or spec.mode))
    world.run_for(30)
    set_stopped(world, "web", is_stopped=True)
    assert [task.state for task in world.tasks("web")] == [TaskState.SHUTDOWN] * count
    health = Assessor(world.snapshot, now=world.clock.now()).assess(world.service("web")).health
    assert (health.reason, health.is_problem) == (HealthReason.STOPPED, False)
    assert explain_service(world.snapshot, world.service("web"), []).state == "stopped"
    set_stopped(world, "web", is_stopped=False)
    assert [task.state for task in world.tasks("web") if task.is_live] == [TaskState.STARTING] * count
    assert (world.service("web").spec, world.service("web").previous_spec) == (before.spec, None)


def test_a_slot_that_is_given_up_after_a_start_stays_empty(world: World) -> None:
    world.create(never_restarted(a_service_spec("web", replicas=1)))
    world.settle()
    set_stopped(world, "web", is_stopped=True)
    set_stopped(world, "web", is_stopped=False)
    world.fail(world.running("web")[0])
    world.settle()
    assert len(world.tasks("web")) == 2


def test_a_started_service_waits_for_its_dependencies_unless_they_stay_stopped(world: World) -> None:
    world.create(a_service_spec("db", image="r/db:1"))
    world.create(replace(a_service_spec("web", replicas=1), depends_on=(Dependency("db", StartCondition.HEALTHY),)))
    world.settle()
    set_stopped(world, "web", "db", is_stopped=True)
    world.unwell.add("r/db:1")
    set_stopped(world, "db", "web", is_stopped=False)
    assert {task.state for task in world.tasks("web") if task.is_live} == {TaskState.NEW}
    set_stopped(world, "db", is_stopped=True)
    assert len(world.running("web")) == 1


def test_a_stopped_schedule_skips_the_runs_that_were_due(world: World) -> None:
    schedule = CronSchedule("*/10 * * * *", missed_run_window_seconds=3600)
    world.create(replace(a_service_spec("job"), mode=JOB, schedule=schedule))
    set_stopped(world, "job", is_stopped=True)
    world.run_for(1800 + 60 - world.clock.now() % 600)
    set_stopped(world, "job", is_stopped=False)
    assert world.tasks("job") == ()
    world.run_for(600)
    assert len(world.tasks("job")) == 1


def test_an_update_starts_a_stopped_service(world: World) -> None:
    world.create(a_service_spec("web", replicas=2))
    world.settle()
    set_stopped(world, "web", is_stopped=True)
    world.update(a_service_spec("web", replicas=3, image="r/web:2"))
    world.settle()
    assert len(world.running("web")) == len(world.fresh("web")) == 3
    assert world.service("web").update_status.state not in (UpdateState.UPDATING, UpdateState.PAUSED)


def test_an_unchanged_update_by_dockers_client_starts_it_and_keeps_the_rollback_target(world: World) -> None:
    deploy(world, "r/web:1")
    deploy(world, "r/web:2")
    set_stopped(world, "shop_web", is_stopped=True)
    before = world.service("shop_web")
    world.apply(update_service(world.snapshot, before.id, 0, before.spec, as_sent=AsSent(), hooks=()).changes)
    assert (world.service("shop_web").is_stopped, world.service("shop_web").previous_spec) == (
        False,
        before.previous_spec,
    )


def test_a_deploy_starts_a_stopped_service_and_a_rollback_does_not(world: World) -> None:
    deploy(world, "r/web:1")
    deploy(world, "r/web:2")
    set_stopped(world, "shop_web", is_stopped=True)
    deploy(world, "r/web:2")
    assert world.running("shop_web")
    assert rollback_target(world.snapshot, world.snapshot.stack("shop")) == 1
    set_stopped(world, "shop_web", is_stopped=True)
    world.apply(rollback_stack(world.snapshot, "shop", new_id=world.new_id, hooks=())[0].changes)
    world.settle()
    assert not world.running("shop_web")


def test_pulled_images_are_those_of_the_service_and_end_with_its_next_image(world: World) -> None:
    old, new = (f"r/web:1@sha256:{digit * 64}" for digit in "12")
    service = world.create(a_service_spec("web", image=old))
    world.apply(record_pulled_images(world.snapshot, service.id, [new, new.replace("web", "other")]).changes)
    world.scale("web", 2)
    assert world.service("web").pulled_images == (new,)
    world.update(a_service_spec("web", image=new))
    assert world.service("web").pulled_images == ()


@pytest.mark.parametrize("mode", [None, JOB])
def test_stopping_an_unfinished_step_does_not_release_the_services_that_need_it(
    world: World, mode: ServiceMode | None
) -> None:
    step = never_restarted(a_service_spec("migrate", replicas=1, image="r/migrate:1"))
    world.unwell.add("r/migrate:1")
    world.create(replace(step, mode=mode or step.mode))
    world.create(replace(a_service_spec("web"), depends_on=(Dependency("migrate", StartCondition.COMPLETED),)))
    world.run_for(30)
    set_stopped(world, "migrate", is_stopped=True)
    assert {task.state for task in world.tasks("web")} == {TaskState.NEW}
    hold = world.service("web").hold
    assert hold is not None
    assert "migrate was stopped" in hold.why
    world.unwell.clear()
    set_stopped(world, "migrate", is_stopped=False)
    for task in world.running("migrate"):
        world.end(task)
    world.settle()
    assert world.running("web")


def test_the_time_for_which_a_job_is_stopped_is_not_part_of_its_run(world: World) -> None:
    world.unwell.add("r/job:1")
    world.create(replace(a_service_spec("job", image="r/job:1"), mode=JOB, time_limit_seconds=600))
    world.run_for(30)
    set_stopped(world, "job", is_stopped=True)
    world.clock.advance(3600)
    set_stopped(world, "job", is_stopped=False)
    assert world.service("job").job_status.state is JobState.RUNNING


def test_the_run_of_a_stopped_schedule_is_never_overdue(world: World) -> None:
    world.unwell.add("r/job:1")
    world.create(replace(a_service_spec("job", image="r/job:1"), mode=JOB, schedule=CronSchedule("*/10 * * * *")))
    world.run_for(700)
    assert overdue_run(world.service("job")) is not None
    set_stopped(world, "job", is_stopped=True)
    assert overdue_run(world.service("job")) is None


@pytest.mark.parametrize("rounds", [1, 4, 8])
@pytest.mark.parametrize("order", [UpdateOrder.STOP_FIRST, UpdateOrder.START_FIRST])
def test_an_update_that_a_stop_has_interrupted_completes_after_the_start(
    world: World, order: UpdateOrder, rounds: int
) -> None:
    config = UpdateConfig(order=order, failure_action=FailureAction.ROLLBACK, progress_deadline_seconds=60)
    world.create(replace(a_service_spec("web", replicas=2), update_config=config))
    world.settle()
    world.update(replace(a_service_spec("web", replicas=2, image="r/web:2"), update_config=config))
    for _ in range(rounds):
        world.round()
    set_stopped(world, "web", is_stopped=True)
    world.clock.advance(3600)
    set_stopped(world, "web", is_stopped=False)
    world.settle()
    assert world.service("web").update_status.state is UpdateState.COMPLETED
    assert len(world.running("web")) == len(world.fresh("web")) == 2
