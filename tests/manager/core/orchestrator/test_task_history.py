"""The history limit bounds every kind of old task, and changes no decision."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.spec import ReplicatedJob, RestartPolicy, UpdateConfig
from pyswarm.proto.model.states import Availability, TaskState, UpdateState


@pytest.fixture(params=[0, 1, 5, -1])
def world(request):
    world = World()
    world.limit_history(request.param)
    world.broken.add("broken")
    return world


def failure_times(world):
    """Return a dictionary that the world keeps filling."""
    times = {}
    world.after_round.append(
        lambda _: times.update({t.id: t.status.timestamp for t in world.tasks("web") if t.state is TaskState.FAILED})
    )
    return times


@pytest.mark.parametrize("job", [None, ReplicatedJob(total_completions=1)])
def test_a_crash_loop_backs_off_and_is_given_up(world, job):
    world.create(a_service_spec("web", image="broken", job=job, restart=RestartPolicy(max_attempts=6)))
    times = failure_times(world)
    world.settle()
    first = min(times.values())
    assert [at - first for at in times.values()] == pytest.approx([0, 5, 15, 35, 75, 135, 195], abs=2)


def test_drains_do_not_count_as_restart_attempts(world):
    world.create(a_service_spec("web", restart=RestartPolicy(max_attempts=3)))
    world.settle()
    for _ in range(4):
        node_id = world.running("web")[0].node_id
        world.drain(node_id)
        world.settle()
        world.drain(node_id, Availability.ACTIVE)

    restarted = []
    for _ in range(4):
        world.fail(world.running("web")[0])
        world.settle()
        restarted.append(bool(world.running("web")))
    assert restarted == [True, True, True, False]


def test_an_update_remembers_the_failure_of_a_slot_that_has_recovered(world):
    config = UpdateConfig(max_failure_ratio=0.3, delay_seconds=100, monitor_seconds=90)
    world.create(a_service_spec("web", replicas=4, update=config))
    world.settle()
    world.update(a_service_spec("web", image="web:2", replicas=4, update=config))
    for slot, state in ((1, UpdateState.UPDATING), (2, UpdateState.PAUSED)):
        world.run_for(5)
        world.fail(next(task for task in world.fresh("web") if task.slot == slot))
        world.run_for(30)
        assert world.service("web").update_status.state is state


def test_the_attempts_from_before_an_upgrade_still_count():
    world = World()
    world.create(a_service_spec("web", image="broken", restart=RestartPolicy(max_attempts=5)))
    world.broken.add("broken")
    times = failure_times(world)
    world.run_for(30)
    assert len(world.tasks("web")) == 4

    world.apply([Update(replace(task, earlier=None)) for task in world.tasks("web")])
    world.migrate()
    world.settle()
    assert len(times) == 6


@pytest.mark.parametrize("limit", [0, 2])
def test_tasks_that_never_found_a_node_are_deleted_too(limit):
    world = World()
    world.limit_history(limit)
    world.create(a_service_spec("web", reserve_cpus=1000))
    for number in range(6):
        world.run_for(1)
        world.update(a_service_spec("web", image=f"web:{number}", reserve_cpus=1000))
    world.run_for(1)
    assert len(world.tasks("web")) == world.snapshot.count("revision") == limit + 1


def test_a_client_can_put_a_restarted_task_into_a_set():
    world = World()
    world.create(a_service_spec("web"))
    world.settle()
    world.fail(world.running("web")[0])
    world.settle()
    assert len(set(world.tasks("web"))) == 2
