"""A pending task follows its service's current placement, so a correction takes effect at once."""

from typing import Any

import pytest
from lib.managers.features import update_service
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.proto.model.objects import JobStatus
from pyswarm.proto.model.spec import CronSchedule, ReplicatedJob, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction, JobState, TaskState, UpdateState

ROUNDS = 20
"""More than it takes to place a task and start it."""

NOWHERE = {"constraints": ("node.labels.disk==none",)}


def web(**of_spec: Any) -> ServiceSpec:
    return a_service_spec("web", replicas=4, update=UpdateConfig(delay_seconds=60), **of_spec)


@pytest.mark.parametrize(
    ("options", "corrected"),
    [
        pytest.param(NOWHERE, {}, id="a constraint is removed"),
        pytest.param(NOWHERE, {"constraints": ("node.role==worker",)}, id="a constraint is changed"),
        pytest.param({"affinities": ("service==missing",)}, {}, id="an affinity is removed"),
        pytest.param({"max_replicas": 1}, {}, id="a limit per node is removed"),
        pytest.param({"max_replicas": 1}, {"max_replicas": 2}, id="a limit per node is raised"),
    ],
)
def test_pending_tasks_adopt_a_corrected_spec_at_once(options: dict[str, Any], corrected: dict[str, Any]) -> None:
    world = World(nodes=2)
    world.create(web(**options))
    world.settle()
    world.update(web(**corrected))
    all_run_soon(world)
    assert world.service("web").update_status.state is UpdateState.COMPLETED


@pytest.mark.parametrize("is_asked_for", [True, False])
def test_pending_tasks_adopt_a_rollback(is_asked_for: bool) -> None:
    """The first task of the update waits where no node is, and the others run on."""
    world = World(nodes=2)
    world.create(web())
    world.settle()
    config = UpdateConfig(progress_deadline_seconds=30, failure_action=FailureAction.ROLLBACK)
    world.update(replace(web(**NOWHERE), update_config=config))
    for _ in range(ROUNDS):
        world.round(not_after=world.clock.now() + 1)
    assert [task.state for task in world.fresh("web")] == [TaskState.PENDING]
    if is_asked_for:
        service = world.service("web")
        world.apply(update_service(world.snapshot, service.id, 0, service.spec, rollback=True).changes)
    else:
        while world.service("web").update_status.state is UpdateState.UPDATING:
            world.round()
    all_run_soon(world)


def all_run_soon(world: World) -> None:
    before = world.clock.now()
    for _ in range(ROUNDS):
        if len(world.running("web")) == 4:
            break
        world.round()
    assert len(world.running("web")) == 4
    assert world.clock.now() - before < 5, "it waited for an update that concerns those that run"


def test_a_pending_scheduled_run_adopts_a_corrected_spec() -> None:
    world = World(nodes=2)
    job = ReplicatedJob(total_completions=1)
    schedule = CronSchedule("* * * * *")
    world.create(a_service_spec("report", job=job, schedule=schedule, **NOWHERE))
    for _ in range(ROUNDS):
        world.round()
    assert [task.state for task in world.tasks("report")] == [TaskState.PENDING]
    world.update(a_service_spec("report", job=job, schedule=schedule))
    for _ in range(ROUNDS):
        world.round()
    runs: list[JobStatus] = [*world.service("report").runs, world.service("report").job_status]
    assert JobState.COMPLETE in [run.state for run in runs]
