"""Commands judge the real orchestrator's tasks alike at any history limit, also while an update is paused."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.cli.library.projects.running.exits import exits_of, superseded_ids
from pyswarm.cli.library.projects.running.members import Member
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.view.services.service_pretty import service_fields
from pyswarm.cli.view.services.tasks import task_rows
from pyswarm.common.rules.convergence.model import Convergence, Goal, Observation, ServiceProgress, Timers
from pyswarm.common.rules.convergence.service_state import state_of
from pyswarm.common.rules.convergence.verdict import evaluate
from pyswarm.common.rules.convergence.watch import Watch
from pyswarm.manager.core.health.counts import service_counts
from pyswarm.manager.core.operations.services import stop_or_start_service
from pyswarm.proto.model.states import Persistence

OLD, NEW = "registry.lab/web:1", "registry.lab/web:2"


@pytest.fixture(params=[0, -1], ids=["no history", "unlimited history"])
def world(request: pytest.FixtureRequest) -> World:
    world = World()
    world.limit_history(request.param)
    world.create(a_service_spec(image=OLD))
    world.settle()
    world.clock.advance(100)
    return world


@pytest.fixture
def paused(world: World) -> World:
    world.missing.add(NEW)
    world.update(a_service_spec(image=NEW))
    world.settle()
    return world


def observe(world: World) -> Observation:
    service = world.service("web")
    desired = service_counts(world.snapshot, service).desired
    return Observation(service, desired, world.tasks("web"), assessed_at=world.clock.now())


def listing(world: World) -> TaskList:
    return TaskList(world.tasks("web"), {}, {}, {service.id: service for service in world.snapshot.services()})


def scaling_goal(world: World) -> Goal:
    return replace(state_of(observe(world)).goal, watch=Watch(), accepts_paused_update=True)


def follow(world: World, goal: Goal) -> ServiceProgress:
    timers = Timers()
    for _ in range(300):
        world.run_for(1)
        verdict = evaluate(goal, observe(world), timers, world.clock.now())
        if verdict.progress.outcome is not Convergence.WORKING:
            return verdict.progress
        timers = verdict.timers
    pytest.fail(f"no verdict: {verdict.progress}")


def test_each_wait_fails_after_three_crashes_of_its_own(world: World):
    world.broken.add(OLD)
    world.scale("web", 2)
    for _ in range(2):
        assert follow(world, scaling_goal(world)).note.startswith("task web.2 failed 3 times: ")
    assert follow(world, state_of(observe(world)).goal).note.startswith("task web.2 failed again: ")


@pytest.mark.parametrize(("worked_seconds", "is_undone"), [(0, True), (100, False)])
def test_up_undoes_a_completed_update_only_if_it_never_worked(world: World, worked_seconds: int, is_undone: bool):
    world.update(a_service_spec(image=NEW))
    world.settle()
    world.clock.advance(worked_seconds)
    world.crash_after[NEW] = 10
    world.run_for(120)

    state = state_of(observe(world))
    assert state.has_unfinished_update == is_undone
    assert state.goal.watch.min_seconds == pytest.approx(13, abs=0.5)


def test_the_exit_of_a_restarted_container_is_reported_once(world: World):
    members, (task,) = [Member("web", ServiceRow(world.service("web"), 1, 1))], world.running("web")
    world.fail(task)
    world.settle()

    tasks = listing(world)
    assert list(map(str, exits_of(members, tasks))) == ["web-1 exited with code 1"]
    assert exits_of(members, tasks, ignored_ids=superseded_ids(members, tasks)) == []


def test_scaling_succeeds_with_a_warning_while_a_deploy_of_the_paused_version_fails(paused: World):
    goal = scaling_goal(paused)
    paused.scale("web", 3)

    progress = follow(paused, goal)
    assert (progress.outcome, progress.done) == (Convergence.CONVERGED, 3)
    assert "its update is paused" in progress.warning
    assert follow(paused, state_of(observe(paused)).goal).note.startswith("the update is paused")


def test_scaling_fails_if_the_last_working_version_crashes(paused: World):
    goal = scaling_goal(paused)
    paused.broken.add(OLD)
    paused.scale("web", 2)
    assert follow(paused, goal).note.startswith("task web.2 failed 3 times: ")


def test_a_stopped_service_starts_with_its_last_working_version(paused: World):
    service_id = paused.service("web").id
    paused.apply(stop_or_start_service(paused.snapshot, service_id, is_stopped=True).changes)
    paused.settle()
    goal = replace(state_of(observe(paused)).goal, accepts_paused_update=True)
    paused.apply(stop_or_start_service(paused.snapshot, service_id, is_stopped=False).changes)

    assert follow(paused, goal).outcome is Convergence.CONVERGED
    assert task_rows(listing(paused), now=0)[0]["CurrentState"].endswith("(last working version)")
    assert dict(service_fields(paused.service("web"), now=0))["UpdateStatus"]["Last Working Version"] == "1"


def test_a_worker_stays_known_through_quick_changes_but_not_through_a_crash(world: World):
    for version in (2, 3):
        goal, began_at = state_of(observe(world)).goal, world.clock.now()
        spec = a_service_spec(image=f"registry.lab/web:{version}")
        world.update(replace(spec, persistence=Persistence.PERSISTENT))

        progress = follow(world, goal)
        assert (progress.outcome, progress.warning) == (Convergence.CONVERGED, "")
        assert world.clock.now() - began_at < 10
        assert state_of(observe(world)).is_settled

    world.fail(*world.running("web"))
    world.run_for(10)
    assert world.running("web")
    assert not state_of(observe(world)).goal.watch.was_worker
