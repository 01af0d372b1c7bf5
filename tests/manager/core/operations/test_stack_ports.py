"""A deploy can move a published port from one service of a stack to another."""

import pytest
from lib.kubernetes.kubernetes_objects import a_service, a_workload, stack_of
from lib.managers.features import apply_stack
from lib.worlds.world import World


@pytest.mark.parametrize(("old", "new"), [("blue", "green"), ("green", "blue")])
def test_a_port_moves_whichever_service_comes_first(old: str, new: str) -> None:
    world = World()
    for app in (old, new):
        service = a_service("front", {"port": 80}, app=app, type="LoadBalancer")
        stack = stack_of(a_workload(name="blue"), a_workload(name="green"), service)
        plan, _ = apply_stack(
            world.snapshot, "shop", stack.services, networks=stack.networks, prune=False, new_id=world.new_id
        )
        world.apply(plan.changes)
    assert [port.published_port for port in world.service(f"shop_{new}").spec.endpoint_spec.ports] == [80]
    assert world.service(f"shop_{old}").spec.endpoint_spec.ports == ()


def test_a_port_moves_to_a_canary_that_outgrows_the_other_workload() -> None:
    world = World()
    for replicas in (1, 3):
        workloads = (a_workload(name="canary", app="web", replicas=replicas), a_workload(replicas=2))
        stack = stack_of(*workloads, a_service("front", {"port": 30080}, type="LoadBalancer"))
        plan, _ = apply_stack(
            world.snapshot, "shop", stack.services, networks=stack.networks, prune=False, new_id=world.new_id
        )
        world.apply(plan.changes)
    assert [port.published_port for port in world.service("shop_canary").ports] == [30080]
