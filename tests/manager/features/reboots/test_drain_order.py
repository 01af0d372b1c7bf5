"""Drains and reboots of a node with a database, and an application that needs it to start."""

import random
from collections.abc import Callable
from typing import Any

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.cluster_volume_world import cluster
from lib.worlds.reboot_world import APP_START_SECONDS, BOOT_SECONDS, AwkwardWorld
from lib.worlds.volume_world import BIND, LOCAL, START_FIRST, mounting
from msgspec.structs import replace

from pyswarm.manager.features.reboots.planner import WAIT_SECONDS
from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.reboots import RebootPhase, RebootState
from pyswarm.proto.model.spec import GlobalJob, PortConfig, ReplicatedJob, RestartPolicy, ServiceSpec
from pyswarm.proto.model.states import Availability, PublishMode, RestartCondition, TaskState

pytestmark = pytest.mark.long

SLACK_SECONDS = 15.0
"""The world's planner and machines act at most every 5 s."""

SEEDS = [*range(4), *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(4, 60))]
HOST_PORT = (PortConfig(target_port=5432, published_port=5432, publish_mode=PublishMode.HOST),)
DATABASES = {
    "local volume": mounting(LOCAL),
    "host path": mounting(BIND),
    "cluster volume": mounting(cluster()),
    "constraint": mounting(on="n2"),
    "constraint and host path": mounting(BIND, on="n2"),
    "constraint, start-first": mounting(on="n2", update=START_FIRST),
    "global": mounting(on="n2", is_global=True),
    "host port": mounting(ports=HOST_PORT),
}


def shop(database: ServiceSpec = DATABASES["local volume"], *, nodes: int = 2, **of_app: Any) -> AwkwardWorld:
    """Return a world in which both run on n2, or on the only node. Every other node has its port 5432 taken."""
    world = AwkwardWorld(nodes)
    others = [node.id for node in world.snapshot.nodes() if node.id != f"n{min(nodes, 2)}"]
    for node_id in others:
        world.drain(node_id, Availability.PAUSE)
    world.run(database)
    world.run(a_service_spec("app", image="app", **of_app))
    for node_id in others:
        world.drain(node_id, Availability.ACTIVE, timeout_seconds=300)
    if database.endpoint_spec.ports:
        world.run(a_service_spec("other", is_global=True, constraints=("node.id!=n2",), ports=HOST_PORT))
    world.wait(70)
    assert world.is_serving
    return world


def run_to_end(world: AwkwardWorld) -> RebootState:
    world.run_until(lambda: world.operation.state is not RebootState.RUNNING)
    return world.operation.state


def start_endless_job(world: AwkwardWorld) -> None:
    world.unwell.add("report")
    world.run(a_service_spec("report", image="report", job=ReplicatedJob(), constraints=("node.id==n2",)))


@pytest.mark.parametrize("name", DATABASES)
def test_a_reboot_interrupts_the_site_only_while_the_node_restarts(name: str):
    world = shop(DATABASES[name], update=START_FIRST)
    world.start("n2")
    assert (run_to_end(world), world.rebooted, world.app_crashes) == (RebootState.COMPLETED, ["n2"], 0)
    assert BOOT_SECONDS <= world.down_seconds < BOOT_SECONDS + SLACK_SECONDS
    assert world.is_serving


@pytest.mark.parametrize("nodes", [1, 2])
def test_a_stop_first_application_adds_only_its_own_start(nodes: int):
    world = shop(nodes=nodes)
    world.start(f"n{nodes}")
    assert (run_to_end(world), world.app_crashes) == (RebootState.COMPLETED, 0)
    assert world.down_seconds < BOOT_SECONDS + APP_START_SECONDS + SLACK_SECONDS


@pytest.mark.parametrize("of_app", [{}, {"update": START_FIRST}, {"replicas": 3}])
@pytest.mark.parametrize("name", ["local volume", "constraint", "constraint and host path", "global", "host port"])
def test_a_drain_stops_the_database_once_the_application_has_started_elsewhere(name: str, of_app: dict[str, Any]):
    world = shop(DATABASES[name], **of_app)
    drained_at = world.clock.now()
    world.drain("n2", timeout_seconds=300)
    world.run_until(lambda: not world.running("db"))
    assert world.clock.now() - drained_at < 60
    assert {(task.node_id, bool(task.status.listeners)) for task in world.running("app")} == {("n1", True)}
    assert world.app_crashes == 0


def test_a_move_sends_no_request_to_a_replacement_that_does_not_listen_yet():
    world = shop(update=START_FIRST)
    world.drain("n2", timeout_seconds=300)
    world.run_until(lambda: not world.running("db"))
    assert world.down_seconds == 0


def test_the_timeout_ends_a_drain_whose_replacement_keeps_crashing():
    world = shop()
    world.broken.add("app")
    world.drain("n2", timeout_seconds=100)
    world.wait(95)
    assert world.running("db")
    world.wait(10)
    assert not world.running("db")


def test_a_drain_does_not_wait_for_a_replica_that_crashes_on_another_node():
    world = shop(nodes=3)
    world.run(a_service_spec("worker", image="worker", replicas=3))
    slot = next(task.slot for task in world.running("worker") if task.node_id == "n3")
    assert "n2" in world.nodes_of("worker")
    drained_at = world.clock.now()
    world.drain("n2", timeout_seconds=300)
    world.wait(1)
    while world.running("db"):
        for task in world.running("worker"):
            if task.slot == slot and world.clock.now() > task.status.running_at + 5:
                world.fail(task)
        world.tick()
    assert world.clock.now() - drained_at < 60


@pytest.mark.parametrize("history_limit", [0, 5])
def test_a_reboot_whose_replacement_keeps_crashing_stops_with_the_database_untouched(history_limit: int):
    world = shop()
    world.limit_history(history_limit)
    database = world.running("db")
    world.start("n2")
    world.broken.add("app")
    assert (run_to_end(world), world.rebooted, world.running("db")) == (RebootState.STOPPED, [], database)
    assert "service app did not move" in world.operation.message


def test_the_timeout_ends_the_wait_of_an_empty_node():
    world = AwkwardWorld(2)
    world.run(a_service_spec("web", image="web"))
    world.start(world.running("web")[0].node_id)
    world.unwell.add("web")
    world.run_to(RebootPhase.REBOOTING)
    assert world.clock.now() - world.operation.started_at < 300 + SLACK_SECONDS


def test_the_database_keeps_running_while_the_reboot_cannot_follow():
    world = shop(nodes=3)
    world.start("n2")
    world.run_to(RebootPhase.DRAINING)
    world.kill("n3")
    world.after_round.append(lambda _: pytest.fail("it was stopped") if not world.running("db") else None)
    assert run_to_end(world) is RebootState.STOPPED


@pytest.mark.parametrize("name", ["local volume", "global"])
def test_an_update_does_not_stop_a_task_that_leaves_last(name: str):
    world = shop(DATABASES[name])
    world.drain("n2", timeout_seconds=300)
    world.update(replace(DATABASES[name], task_template=replace(DATABASES[name].task_template, force_update=1)))
    world.run_until(lambda: not world.running("db"))
    assert [bool(task.status.listeners) for task in world.running("app")] == [True]


@pytest.mark.parametrize("name", DATABASES)
def test_a_database_that_crashes_on_the_paused_node_restarts(name: str):
    world = shop(DATABASES[name])
    start_endless_job(world)
    world.start("n2")
    world.run_to(RebootPhase.PAUSED)
    world.fail(world.running("db")[0])
    crashed_at = world.clock.now()
    world.run_until(lambda: bool(world.running("db")))
    assert world.clock.now() - crashed_at < 2 * SLACK_SECONDS
    world.run_until(lambda: world.availabilities()["n2"] is Availability.PAUSE)
    world.unwell.clear()
    assert (run_to_end(world), set(world.availabilities().values())) == (RebootState.COMPLETED, {Availability.ACTIVE})


@pytest.mark.parametrize("name", DATABASES)
@pytest.mark.parametrize("history_limit", [0, 5])
def test_a_database_that_crashes_on_the_drained_node_restarts(name: str, history_limit: int):
    world = shop(DATABASES[name])
    world.limit_history(history_limit)
    world.start("n2")
    world.run_to(RebootPhase.DRAINING)
    world.fail(world.running("db")[0])
    assert run_to_end(world) is RebootState.COMPLETED
    assert world.down_seconds < BOOT_SECONDS + 3 * (APP_START_SECONDS + SLACK_SECONDS)


def test_a_database_that_crashes_in_every_drain_stops_the_operation():
    world = shop(update=START_FIRST)
    world.start("n2")
    while world.operation.state is RebootState.RUNNING:
        if world.availabilities()["n2"] is Availability.DRAIN and world.running("db"):
            world.fail(world.running("db")[0])
        world.tick()
        assert world.clock.now() - world.operation.started_at < WAIT_SECONDS + 400
    assert world.availabilities()["n2"] is Availability.ACTIVE


def test_a_job_that_the_pause_keeps_from_starting_is_not_waited_for():
    world = shop()
    start_endless_job(world)
    world.start("n2")
    world.run_until(lambda: world.operation.step is not None)
    job = world.create(a_service_spec("cleanup", job=GlobalJob()))
    world._decide(job.id)
    world.run_to(RebootPhase.PAUSED)
    assert [task.state for task in world.tasks("cleanup") if task.node_id == "n2"] == [TaskState.PENDING]
    world.unwell.clear()
    assert run_to_end(world) is RebootState.COMPLETED


def test_a_paused_node_is_refused_if_a_service_can_run_nowhere_else():
    world = shop(DATABASES["constraint"])
    world.drain("n2", Availability.PAUSE)
    with pytest.raises(FailedPrecondition, match="it is paused, so service db"):
        world.start("n2")


def test_a_global_task_that_crashes_on_a_node_that_an_admin_paused_is_not_waited_for():
    world = AwkwardWorld(2)
    world.run(a_service_spec("agent", is_global=True))
    world.drain("n2", Availability.PAUSE, timeout_seconds=300)
    world.start("n2")
    world.run_to(RebootPhase.DRAINING)
    world.fail(next(task for task in world.running("agent") if task.node_id == "n2"))
    assert (run_to_end(world), world.availabilities()["n2"]) == (RebootState.COMPLETED, Availability.PAUSE)


@pytest.mark.parametrize("end", [AwkwardWorld.end, AwkwardWorld.fail])
def test_a_global_task_that_runs_once_runs_again_after_the_reboot(end: Callable[[AwkwardWorld, Task], None]):
    world = shop()
    world.run(a_service_spec("setup", is_global=True, restart=RestartPolicy(condition=RestartCondition.NONE)))
    end(world, next(task for task in world.running("setup") if task.node_id == "n2"))
    world.wait(70)
    world.start("n2")
    assert (run_to_end(world), world.nodes_of("setup")) == (RebootState.COMPLETED, ["n1", "n2"])


def test_the_back_off_of_the_application_ends_when_the_database_is_back():
    world = shop()
    world.staying_off.add("n2")
    world.start("n2")
    world.run_until(lambda: bool(world.dead))
    world.fail(world.running("app")[0])
    world.run_until(lambda: world.app_crashes == 6)
    world.staying_off.clear()
    world.run_until(lambda: bool(world.running("db")))
    back_at = world.clock.now()
    world.run_until(lambda: world.is_serving)
    assert world.clock.now() - back_at < APP_START_SECONDS + SLACK_SECONDS
    assert run_to_end(world) is RebootState.COMPLETED


@pytest.mark.parametrize("stuck_seconds", [60, 400])
def test_a_reboot_in_which_an_earlier_release_stopped_the_database_first_completes(stuck_seconds: float):
    world = shop()
    world.start("n2")
    world.run_to(RebootPhase.DRAINING)
    node = world.node("n2")
    world.drain("n2")  # without a timeout, the database stops at once
    world.round()
    world.apply([Update(replace(node, version=world.node("n2").version))])
    world.wait(stuck_seconds)
    assert world.app_crashes
    world.elect("n1")
    assert (run_to_end(world), world.rebooted, world.is_serving) == (RebootState.COMPLETED, ["n2"], True)


def random_shop(rng: random.Random) -> AwkwardWorld:
    of_app = rng.choice([{}, {"update": START_FIRST}, {"replicas": 3}, {"constraints": ("node.id==n2",)}])
    world = shop(rng.choice(list(DATABASES.values())), nodes=rng.choice([2, 3]), **of_app)
    world.run(a_service_spec("agent", is_global=True), a_service_spec("cache", replicas=2, max_replicas=1))
    return world


def disturb(world: AwkwardWorld, rng: random.Random) -> None:
    """Let a minute or two pass, with crashes of tasks, updates, jobs and elections."""
    for _ in range(rng.randrange(20, 120)):
        world.tick()
        dice, name = rng.random(), rng.choice(["db", "app", "agent", "cache"])
        if dice < 0.05 and (tasks := world.running(name)):
            world.fail(rng.choice(tasks))
        elif dice < 0.06:
            spec = world.service("cache").spec
            template = replace(spec.task_template, force_update=spec.task_template.force_update + 1)
            world.update(replace(spec, task_template=template))
        elif dice < 0.08:
            world.create(a_service_spec(f"job-{world.new_id()}", job=rng.choice([ReplicatedJob(), GlobalJob()])))
        elif dice < 0.1:
            world.elect("n1")


@pytest.mark.parametrize("seed", SEEDS)
def test_every_reboot_completes_once_the_crashes_have_ended(seed: int):
    rng = random.Random(seed)
    world = random_shop(rng)
    world.start()
    disturb(world, rng)
    assert run_to_end(world) is RebootState.COMPLETED, world.operation.message
    world.wait(150)
    assert (world.is_serving, set(world.availabilities().values())) == (True, {Availability.ACTIVE})


@pytest.mark.parametrize("seed", SEEDS)
def test_every_drain_ends_by_its_timeout(seed: int):
    rng = random.Random(seed)
    world = random_shop(rng)
    ends_at = world.clock.now() + 300
    world.drain("n2", timeout_seconds=300)
    disturb(world, rng)
    world.wait(ends_at + SLACK_SECONDS - world.clock.now())
    assert not [task for task in world.snapshot.tasks_of_node("n2") if task.state is TaskState.RUNNING]
