"""A start-first update whose new task ends while the old one still runs."""

from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.proto.model.spec import UpdateConfig
from pyswarm.proto.model.states import FailureAction, UpdateOrder, UpdateState

NEW = "registry.lab:5000/web:2"


def updating_world(replicas: int = 3, **settings) -> World:
    spec = a_service_spec("web", replicas=replicas, update=UpdateConfig(order=UpdateOrder.START_FIRST, **settings))
    world = World()
    world.create(spec)
    world.settle()
    container = replace(spec.task_template.container_spec, image=NEW)
    world.update(replace(spec, task_template=replace(spec.task_template, container_spec=container)))
    return world


def running_versions(world: World) -> list[int]:
    return [task.spec_version for task in world.running("web")]


def test_the_first_failure_pauses_the_update_and_every_old_task_stays():
    world = updating_world()
    world.round()
    world.fail(world.fresh("web")[0])
    world.settle()
    assert world.service("web").update_status.state is UpdateState.PAUSED
    assert running_versions(world) == [1, 1, 1]


def test_a_tolerated_failure_is_retried_with_backoff_while_the_other_slots_get_their_turn():
    world = updating_world(failure_action=FailureAction.CONTINUE)
    world.broken.add(NEW)
    world.run_for(60)
    attempts = [max(task.attempt for task in world.tasks("web") if task.slot == slot) for slot in (1, 2, 3)]
    assert all(2 <= count <= 6 for count in attempts), attempts
    assert running_versions(world) == [1, 1, 1]

    world.broken.clear()
    world.settle()
    assert world.service("web").update_status.state is UpdateState.COMPLETED
    assert running_versions(world) == [2, 2, 2]


def test_a_failed_canary_counts_against_all_slots_of_its_step():
    world = updating_world(replicas=4, canary=("2",), parallelism=2, max_failure_ratio=0.5)
    world.round()
    world.fail(world.fresh("web")[0])
    world.settle()
    assert world.service("web").update_status.state is UpdateState.COMPLETED
    assert running_versions(world) == [2, 2, 2, 2]
