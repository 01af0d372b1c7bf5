"""Stopping a service for the copy of its volumes."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.deploy.migrate.plan.pausing import mounted_volumes, next_update_after_resume, paused, resumed
from pyswarm.manager.core.operations.services import update_service
from pyswarm.proto.model.objects import FIRST_START_LABEL, Task, TaskStatus
from pyswarm.proto.model.spec import (
    Autoscale,
    ContainerSpec,
    GlobalMode,
    Mount,
    Placement,
    ReplicatedJob,
    ReplicatedMode,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.proto.model.states import MountType, TaskState

REPLICATED = ServiceSpec(
    name="db",
    labels={"team": "shop"},
    task_template=TaskSpec(placement=Placement(constraints=("node.hostname==w1",))),
    mode=ServiceMode(replicated=ReplicatedMode(replicas=3)),
)
AUTOSCALED = replace(REPLICATED, autoscale=Autoscale(min_replicas=2, max_replicas=5))
GLOBAL = replace(REPLICATED, mode=ServiceMode(global_mode=GlobalMode()))


@pytest.mark.parametrize("spec", [REPLICATED, AUTOSCALED, GLOBAL])
def test_resuming_restores_the_spec_even_after_a_repeated_pause(spec: ServiceSpec) -> None:
    assert paused(spec) != spec
    assert resumed(paused(paused(spec))) == resumed(spec) == spec


def test_the_autoscaler_cannot_start_a_paused_service() -> None:
    assert paused(AUTOSCALED).replicas_max == 0


def test_a_job_is_not_updated_because_that_would_run_it() -> None:
    job = replace(REPLICATED, mode=ServiceMode(replicated_job=ReplicatedJob()))

    assert paused(job) == job


def test_the_copy_runs_no_periodic_service_early() -> None:
    ended = Task("t", desired_state=TaskState.SHUTDOWN, status=TaskStatus(TaskState.COMPLETE))
    waiting = Task("u", desired_state=TaskState.READY, status=TaskStatus(TaskState.READY), start_after=2000.0)

    assert paused(REPLICATED, [ended]) == REPLICATED
    periodic = replace(REPLICATED, labels={FIRST_START_LABEL: "1000"})
    assert resumed(paused(periodic, [ended, waiting])).labels == {FIRST_START_LABEL: "2000"}


def test_a_placeholder_matches_the_volume_of_every_slot() -> None:
    mounts = (Mount(MountType.VOLUME, "db.{{.Task.Slot}}", "/data"), Mount(MountType.BIND, "logs", "/logs"))
    spec = ServiceSpec(task_template=TaskSpec(container_spec=ContainerSpec(mounts=mounts)))

    assert mounted_volumes(spec, ["db.1", "db.2", "db-1", "logs"]) == {"db.1", "db.2"}


@pytest.mark.parametrize("is_global", [False, True])
@pytest.mark.parametrize("seconds_after_resume", [0, 60])
def test_a_rollback_after_the_copy_keeps_the_tasks_running(is_global: bool, seconds_after_resume: int) -> None:
    world = World()
    world.create(a_service_spec(is_global=is_global))
    for edit in (lambda spec: spec, paused, resumed):
        world.run_for(60)
        world.update(edit(world.service("web").spec))
    world.run_for(1 + seconds_after_resume)
    spec, task_ids = world.service("web").spec, {task.id for task in world.running("web")}

    for _ in range(2):
        service = world.service("web")
        world.update(next_update_after_resume(service.spec, service.previous_spec))
        world.run_for(0.5)
    service = world.service("web")
    assert (service.spec, next_update_after_resume(service.spec, service.previous_spec)) == (spec, None)

    world.apply(update_service(world.snapshot, service.id, service.version, spec, hooks=(), rollback=True).changes)
    world.run_for(60)
    assert {task.id for task in world.running("web")} == task_ids != set()


@pytest.mark.parametrize("spec", [REPLICATED, AUTOSCALED, GLOBAL])
def test_a_service_changes_its_template_twice_to_replace_a_paused_previous_spec(spec: ServiceSpec) -> None:
    between = next_update_after_resume(spec, paused(spec))

    assert between is not None
    assert between.task_template != spec.task_template
    assert next_update_after_resume(between, spec) == spec
    assert next_update_after_resume(spec, between) is None


@pytest.mark.parametrize("spec", [REPLICATED, AUTOSCALED, GLOBAL])
def test_a_service_that_was_not_paused_needs_no_update(spec: ServiceSpec) -> None:
    assert next_update_after_resume(spec, spec) is None
    assert next_update_after_resume(spec, None) is None
