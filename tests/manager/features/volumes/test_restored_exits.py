"""A replica that had ended at the backup is judged by its newest task, which only its node knows."""

import pytest
from lib.worlds.restored_world import RestoredWorld
from lib.worlds.volume_world import LOCAL, mounting
from msgspec.structs import replace

from pyswarm.common.rules.tasks.health import assess
from pyswarm.common.specs.inferred_settings import RESTART_LABEL, with_inferred
from pyswarm.manager.core.operations.renewals import recreated
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.health import HealthReason
from pyswarm.proto.model.objects import ContainerStatus
from pyswarm.proto.model.spec import RestartPolicy, ServiceSpec
from pyswarm.proto.model.states import RestartCondition, TaskState

NODES = ("n1", "n2", "n3")


def with_policy(policy: RestartPolicy) -> ServiceSpec:
    spec = mounting(LOCAL)
    return replace(spec, task_template=replace(spec.task_template, restart_policy=policy))


IMPORT = with_inferred(with_policy(RestartPolicy(RestartCondition.ON_FAILURE)), RESTART_LABEL)


def exit_with(world: RestoredWorld, exit_code: int) -> None:
    (task,) = world.running("db")
    status = replace(
        task.status,
        state=TaskState.FAILED if exit_code else TaskState.COMPLETE,
        err=f"task: non-zero exit ({exit_code})" if exit_code else "",
        container_status=ContainerStatus(exit_code=exit_code),
        timestamp=world.clock.now(),
    )
    world.apply([Update(replace(task, status=status))])
    world.run_for(120)


def start_again(world: RestoredWorld) -> None:
    world.update(recreated(world.service("db").spec))
    world.run_for(120)


def restored_after_second_attempt(spec: ServiceSpec, exit_code: int | None) -> RestoredWorld:
    """The backup has the failed first attempt. Without an `exit_code`, the second one still runs."""
    world = RestoredWorld()
    world.run(spec)
    while world.running("db"):
        exit_with(world, 1)
    backup = world.back_up()
    start_again(world)
    while exit_code is not None and world.running("db"):
        exit_with(world, exit_code)

    world.restore(backup)
    world.report(*NODES)
    world.run_for(120)
    return world


def reason(world: RestoredWorld) -> HealthReason:
    tasks = world.tasks("db")
    return assess(world.service("db"), tasks, desired=1, lost_node_ids=(), now=world.clock.now()).health.reason


@pytest.mark.parametrize(
    "spec",
    [IMPORT, with_policy(RestartPolicy(RestartCondition.NONE)), with_policy(RestartPolicy(max_attempts=1))],
    ids=["no server", "condition none", "attempts used up"],
)
def test_a_replica_that_has_failed_again_is_shown_as_failed_and_can_be_started(spec: ServiceSpec) -> None:
    world = restored_after_second_attempt(spec, exit_code=3)
    assert not world.running("db")
    assert reason(world) == HealthReason.GIVEN_UP
    assert max(world.tasks("db"), key=lambda task: task.attempt).status.err == "task: non-zero exit (3)"

    start_again(world)
    assert world.running("db")


def test_a_replica_that_has_succeeded_since_is_completed() -> None:
    world = restored_after_second_attempt(IMPORT, exit_code=0)
    assert not world.running("db")
    assert reason(world) == HealthReason.EXITED


def test_a_replica_that_runs_again_is_replaced() -> None:
    assert restored_after_second_attempt(IMPORT, exit_code=None).running("db")
