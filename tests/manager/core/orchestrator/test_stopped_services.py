"""A stopped service runs nothing and keeps its spec, and gets back what it had when it is started."""

import pytest
from lib.builders import a_service_spec
from lib.world import World
from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.operations.services import record_pulled_images, stop_or_start_service
from pyswarm.manager.core.operations.stacks import apply_stack, rollback_stack
from pyswarm.proto.model.health import HealthReason
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import (
    CronSchedule,
    Dependency,
    GlobalMode,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
)
from pyswarm.proto.model.states import RestartCondition, StartCondition, TaskState, UpdateState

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


def test_a_deploy_starts_a_stopped_service_and_a_rollback_does_not(world: World) -> None:
    deploy(world, "r/web:1")
    deploy(world, "r/web:2")
    record = world.snapshot.stack("shop")
    set_stopped(world, "shop_web", is_stopped=True)
    deploy(world, "r/web:2")
    assert world.running("shop_web")
    assert world.snapshot.stack("shop") == record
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
