"""A restart or recreation is no version of its own, and a rollback repeats no work that was done."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.world import World

from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.core.operations.renewals import recreated, restarted, with_counters_of
from pyswarm.manager.core.operations.services import update_service
from pyswarm.proto.model.spec import RestartPolicy, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction, RestartCondition, UpdateState

either_renewal = pytest.mark.parametrize("renewed", [restarted, recreated])


def web(version: int, condition: RestartCondition = RestartCondition.ANY) -> ServiceSpec:
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_seconds=30)
    return a_service_spec("web", image=f"registry.lab/web:{version}", restart=RestartPolicy(condition), update=update)


def fail_update(world: World, spec: ServiceSpec) -> None:
    world.update(spec)
    world.run_for(10)
    world.fail(*world.running("web"))
    world.run_for(1)


def world_after_failed(renewed, spec: ServiceSpec) -> World:
    world = World(nodes=1)
    world.create(spec)
    world.settle()
    fail_update(world, renewed(world.service("web").spec))
    return world


@either_renewal
def test_a_program_that_is_not_restarted_runs_once_for_each_request(renewed):
    world = world_after_failed(renewed, web(1, RestartCondition.NONE))
    world.settle()
    assert (len(world.tasks("web")), world.running("web")) == (2, [])

    fail_update(world, renewed(world.service("web").spec))
    world.settle()
    assert (len(world.tasks("web")), world.running("web")) == (3, [])


@either_renewal
def test_the_pause_ends_once_the_service_has_recovered(renewed):
    world = world_after_failed(renewed, web(1))
    assert world.service("web").update_status.state is UpdateState.PAUSED
    assert "service rollback" not in " ".join(explain(world.snapshot, "web", []).remedies)

    world.settle()
    service = world.service("web")
    assert (service.update_status.state, service.spec_version) == (UpdateState.COMPLETED, 2)


@either_renewal
def test_a_later_change_that_fails_is_rolled_back(renewed):
    world = world_after_failed(renewed, web(1))
    before = world.service("web").spec

    fail_update(world, renewed(with_counters_of(web(2), before)))
    world.settle()
    service = world.service("web")
    assert (service.update_status.state, service.spec) == (UpdateState.ROLLBACK_COMPLETED, before)


def world_after_update() -> World:
    world = World(nodes=1)
    world.create(web(1))
    world.settle()
    world.update(web(2))
    world.settle()
    return world


def image(world: World) -> str:
    return world.service("web").spec.task_template.container_spec.image


@either_renewal
def test_a_rollback_after_restarts_returns_to_the_version_before_the_update(renewed):
    world = world_after_update()
    for _ in range(2):
        world.update(renewed(world.service("web").spec))
        world.settle()

    service = world.service("web")
    world.apply(update_service(world.snapshot, service.id, 0, service.spec, hooks=(), rollback=True).changes)
    world.settle()
    assert image(world) == "registry.lab/web:1"


@either_renewal
def test_a_failing_restart_after_an_update_is_not_rolled_back(renewed):
    world = world_after_update()
    for _ in range(2):
        fail_update(world, renewed(world.service("web").spec))
        assert (world.service("web").update_status.state, image(world)) == (UpdateState.PAUSED, "registry.lab/web:2")


@either_renewal
def test_a_restart_does_not_keep_an_unfinished_update_from_being_rolled_back(renewed):
    world = World(nodes=1)
    world.create(web(1))
    world.settle()
    world.update(web(2))
    world.run_for(5)

    fail_update(world, renewed(world.service("web").spec))
    world.settle()
    assert image(world) == "registry.lab/web:1"


@pytest.mark.parametrize("end", [World.end, World.fail])
def test_a_changed_import_that_fails_does_not_run_its_old_version_again(end):
    world = World(nodes=1)
    world.create(web(1, RestartCondition.NONE))
    world.settle()
    end(world, *world.running("web"))
    world.settle()

    fail_update(world, web(2, RestartCondition.NONE))
    world.settle()
    assert (len(world.tasks("web")), world.running("web")) == (2, [])
    assert "would run again" in world.service("web").update_status.message
