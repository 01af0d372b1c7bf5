"""A restart or recreation that fails has no other version to return to."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.world import World

from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.core.operations.renewals import recreated, restarted, with_counters_of
from pyswarm.proto.model.spec import RestartPolicy, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction, RestartCondition, UpdateState

pytestmark = pytest.mark.parametrize("renewed", [restarted, recreated])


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


def test_a_program_that_is_not_restarted_runs_once_for_each_request(renewed):
    world = world_after_failed(renewed, web(1, RestartCondition.NONE))
    world.settle()
    assert (len(world.tasks("web")), world.running("web")) == (2, [])

    fail_update(world, renewed(world.service("web").spec))
    world.settle()
    assert (len(world.tasks("web")), world.running("web")) == (3, [])


def test_the_pause_ends_once_the_service_has_recovered(renewed):
    world = world_after_failed(renewed, web(1))
    assert world.service("web").update_status.state is UpdateState.PAUSED
    assert "service rollback" not in " ".join(explain(world.snapshot, "web", []).remedies)

    world.settle()
    service = world.service("web")
    assert (service.update_status.state, service.spec_version) == (UpdateState.COMPLETED, 2)


def test_a_later_change_that_fails_is_rolled_back(renewed):
    world = world_after_failed(renewed, web(1))
    before = world.service("web").spec

    fail_update(world, renewed(with_counters_of(web(2), before)))
    world.settle()
    service = world.service("web")
    assert (service.update_status.state, service.spec) == (UpdateState.ROLLBACK_COMPLETED, before)
