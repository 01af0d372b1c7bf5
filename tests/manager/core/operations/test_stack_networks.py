"""A stack's networks come and go in the same write as its services."""

from typing import Any

import pytest
from lib.managers.features import apply_stack, rollback_stack
from lib.specs.builders import a_service_spec
from lib.worlds.world import World

from pyswarm.manager.core.operations.stacks import StackChange, StackDecision, remove_stack
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.networks import NetworkSpec, Subnet
from pyswarm.proto.model.objects import STACK_LABEL, Network
from pyswarm.proto.model.spec import UpdateConfig
from pyswarm.proto.model.states import FailureAction, UpdateState

FRONT, BACK = NetworkSpec("front"), NetworkSpec("back", subnets=(Subnet("10.232.0.0/24"),))


def written(world: World, decision: StackDecision) -> dict[str, StackChange]:
    plan, outcome = decision
    world.apply(plan.changes)
    return {change.name: change for change in outcome if change.kind == "network"}


def deploy(
    world: World, *networks: NetworkSpec, stack: str = "shop", prune: bool = False, **of_web: Any
) -> dict[str, StackChange]:
    of_web = {"networks_named": tuple(network.name for network in networks), **of_web}
    web = a_service_spec(f"{stack}_web", labels={STACK_LABEL: stack}, networks=of_web.pop("networks_named"), **of_web)
    return written(
        world, apply_stack(world.snapshot, stack, [web], networks=networks, prune=prune, new_id=world.new_id)
    )


def actions(outcome: dict[str, StackChange]) -> dict[str, str]:
    return {name: change.action for name, change in outcome.items()}


def stored(world: World) -> list[str]:
    return sorted(network.spec.name for network in world.snapshot.all(Network))


def test_networks_are_made_with_the_services_and_a_chosen_subnet_does_not_take_a_named_one():
    world = World()
    assert actions(deploy(world, FRONT, BACK)) == {"front": "created", "back": "created"}
    assert world.network("front").version == world.service("shop_web").version
    assert world.network("front").subnets[0].subnet == "10.232.16.0/20"
    version = world.snapshot.version
    assert actions(deploy(world, FRONT, BACK)) == {"front": "unchanged", "back": "unchanged"}
    assert world.snapshot.version == version


def test_a_deploy_right_after_stack_rm_takes_its_going_networks_back():
    world = World()
    deploy(world, BACK)
    world.settle()
    network = world.network("back")
    assert actions(written(world, remove_stack(world.snapshot, "shop"))) == {"back": "removed"}
    assert world.snapshot.named(Network, "back") is None
    assert deploy(world, BACK)["back"].id == network.id
    world.settle()
    assert [task.addresses for task in world.running("shop_web")] == [("10.232.0.3",)]
    written(world, remove_stack(world.snapshot, "shop"))
    world.settle()
    assert stored(world) == []


def test_an_existing_network_stays_as_it_is_and_differences_from_the_file_are_reported():
    world = World()
    deploy(world, FRONT)
    assert deploy(world, NetworkSpec("front", driver="overlay"))["front"].warnings == ()
    (warning,) = deploy(world, NetworkSpec("front", internal=True, options={"encrypted": ""}))["front"].warnings
    assert "differs in: options, internal." in warning
    assert warning.endswith("it is not encrypted.")
    assert not world.network("front").spec.internal


def test_a_stack_is_refused_whole_for_a_missing_external_network_or_two_networks_of_one_name():
    world = World()
    with pytest.raises(NotFound, match="`pyswarm network create proxy`"):
        deploy(world, FRONT, networks_named=("front", "proxy"))
    with pytest.raises(InvalidArgument, match="two networks called front"):
        deploy(world, FRONT, NetworkSpec("front", internal=True))
    assert stored(world) == []


def test_a_network_that_another_stack_uses_stays_and_one_that_the_stack_did_not_make_is_left_alone():
    world = World()
    deploy(world, FRONT)
    assert deploy(world, FRONT, stack="blog")["front"].warnings == ()
    kept = written(world, remove_stack(world.snapshot, "shop"))["front"]
    assert (kept.action, kept.warnings) == ("kept", ("network front stays: it is in use by service blog_web",))
    assert written(world, remove_stack(world.snapshot, "blog")) == {}
    assert actions(written(world, remove_stack(world.snapshot, "shop"))) == {"front": "removed"}


def test_a_network_dropped_from_the_file_is_removed_only_by_pruning_once_its_tasks_are_replaced():
    world = World()
    deploy(world, BACK)
    world.settle()
    assert actions(deploy(world, FRONT)) == {"front": "created"}
    assert actions(deploy(world, FRONT, prune=True)) == {"front": "unchanged", "back": "removed"}
    assert stored(world) == ["back", "front"]
    world.settle()
    assert stored(world) == ["front"]


def test_a_rollback_brings_back_the_networks_of_before_and_takes_away_the_new_ones():
    world = World()
    deploy(world, BACK)
    deploy(world, FRONT, prune=True)
    world.settle()
    for there, gone in (("back", "front"), ("front", "back")):
        outcome = written(world, rollback_stack(world.snapshot, "shop", new_id=world.new_id))
        world.settle()
        assert (actions(outcome), stored(world)) == ({there: "created", gone: "removed"}, [there])
        assert world.running("shop_web")


def test_an_update_that_fails_is_rolled_back_onto_the_network_that_its_deploy_pruned():
    world = World()
    world.broken.add("web:bad")
    careful: dict[str, Any] = {"replicas": 2, "update": UpdateConfig(failure_action=FailureAction.ROLLBACK)}
    deploy(world, BACK, **careful)
    world.settle()
    deploy(world, FRONT, prune=True, image="web:bad", **careful)
    world.settle()
    web = world.service("shop_web")
    assert web.update_status.state is UpdateState.ROLLBACK_COMPLETED
    assert [each.network_id for each in web.virtual_addresses] == [world.network("back").id]
    assert len(world.running("shop_web")) == 2
