"""A service with the restart condition on-failure, which is the default in a Compose project, and exit status 0."""

from collections.abc import Callable

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.world import World

from pyswarm.proto.model.spec import RestartPolicy, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction, RestartCondition, TaskState, UpdateOrder, UpdateState

OLD, NEW = "registry.lab:5000/web:1", "registry.lab:5000/web:2"


def web(image: str = OLD, *, is_global: bool = False) -> ServiceSpec:
    update = UpdateConfig(order=UpdateOrder.START_FIRST, failure_action=FailureAction.ROLLBACK)
    restart = RestartPolicy(RestartCondition.ON_FAILURE)
    return a_service_spec("web", image=image, restart=restart, update=update, is_global=is_global)


def running_world(spec: ServiceSpec) -> World:
    world = World(nodes=1)
    world.create(spec)
    world.settle()
    return world


def ending_new_tasks(world: World) -> Callable[[World], None]:
    """Make the tasks of the next version exit with 0 before they are reported as running."""
    version = world.service("web").spec_version + 1

    def end(world: World) -> None:
        for task in world.tasks("web"):
            if task.spec_version == version and task.state is TaskState.READY:
                world.end(task)

    return end


def test_a_completed_step_runs_again_only_when_it_changes():
    world = running_world(web())
    world.end(world.running("web")[0])
    world.settle()
    (node,) = world.snapshot.nodes()
    world.kill(node.id)
    world.settle()
    world.boot(node.id)
    world.settle()
    assert [task.state for task in world.tasks("web")] == [TaskState.COMPLETE]

    world.after_round.append(ending_new_tasks(world))
    world.update(web(NEW))
    world.settle()

    assert [task.state for task in world.tasks("web")] == [TaskState.COMPLETE] * 2
    assert world.service("web").update_status.state is UpdateState.COMPLETED


@pytest.mark.parametrize("is_global", [False, True])
def test_a_server_comes_back_with_its_lost_node(is_global: bool):
    world = running_world(web(is_global=is_global))
    (first,) = world.running("web")
    world.kill(first.node_id)
    world.settle()
    world.boot(first.node_id)
    world.settle()
    assert [task.id != first.id for task in world.running("web")] == [True]


def test_a_new_version_that_exits_with_0_instead_of_serving_is_rolled_back():
    world = running_world(web())
    (old,) = world.running("web")
    world.after_round.append(ending_new_tasks(world))

    world.update(web(NEW))
    world.settle()

    assert world.service("web").update_status.state is UpdateState.ROLLBACK_COMPLETED
    assert [task.id for task in world.running("web")] == [old.id]
    assert [task.state for task in world.tasks("web") if task.id != old.id] == [TaskState.COMPLETE]
