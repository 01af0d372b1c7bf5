"""Stopping a service for the copy of its volumes."""

import pytest
from msgspec.structs import replace

from pyswarm.deploy.migrate.plan.pausing import mounted_volumes, next_update_after_resume, paused, resumed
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


@pytest.mark.parametrize("spec", [REPLICATED, AUTOSCALED])
def test_an_update_that_changes_nothing_replaces_a_paused_previous_spec(spec: ServiceSpec) -> None:
    assert next_update_after_resume(spec, paused(spec)) == spec
    assert next_update_after_resume(spec, spec) is None
    assert next_update_after_resume(spec, None) is None


def test_a_global_service_changes_its_template_twice_to_replace_a_paused_previous_spec() -> None:
    between = next_update_after_resume(GLOBAL, paused(GLOBAL))

    assert between is not None
    assert between.task_template != GLOBAL.task_template
    assert next_update_after_resume(between, GLOBAL) == GLOBAL
    assert next_update_after_resume(GLOBAL, between) is None
