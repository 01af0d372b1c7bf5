"""Running tasks that violate a later placement rule are reported, and a forced update fixes them."""

from typing import Any

import pytest
from lib.specs.builders import a_node, a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.moves.placement_violations import placement_violations


def world_with(*names: str, **placement: Any) -> World:
    """Return four tasks of `web` and two of each of `names` on two nodes, after changing the placement of `web`."""
    world = World(nodes=0)
    for n in (1, 2):
        world.join(a_node(f"n{n}", labels={"rack": f"r{n}"}))
    for name in names:
        world.create(a_service_spec(name, replicas=2, labels={"tier": "db"}))
    world.create(a_service_spec("web", replicas=4))
    world.settle()
    world.update(a_service_spec("web", replicas=4, **placement))
    world.settle()
    return world


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, ()),
        ({"max_replicas": 2}, ()),
        ({"max_replicas": 1}, ("2 tasks run more than the limit of 1 per node allows",)),
        ({"affinities": ("service==db",)}, ()),
        ({"affinities": ("service!=db",)}, ("4 tasks run where the affinity service!=db does not allow it",)),
        (
            {"affinities": ("service.labels.tier!=db@node.labels.rack",)},
            ("4 tasks run where the affinity service.labels.tier!=db@node.labels.rack does not allow it",),
        ),
        ({"affinities": ("service!=web",)}, ("4 tasks run where the affinity service!=web does not allow it",)),
        ({"affinities": ("service==web",)}, ()),
        ({"affinities": ("service==none",)}, ("4 tasks run where the affinity service==none does not allow it",)),
    ],
)
def test_a_later_placement_rule_is_compared_with_what_runs(options: dict[str, Any], expected: tuple[str, ...]) -> None:
    world = world_with("db", **options)
    service = world.service("web")
    assert placement_violations(world.snapshot, service) == expected
    if options:
        message = service.update_status.message
        assert message.startswith("; ".join(("no task had to be replaced", *expected)))
        assert ("`pyswarm service update --force web`" in message) is bool(expected)


def test_a_forced_update_enforces_a_new_placement_rule() -> None:
    world = world_with(max_replicas=2)
    world.join(a_node("n3"))
    world.join(a_node("n4"))
    spec = a_service_spec("web", replicas=4, max_replicas=1)
    world.update(spec)
    world.settle()
    assert placement_violations(world.snapshot, world.service("web"))
    template = replace(spec.task_template, force_update=1)
    world.update(replace(spec, task_template=template))
    world.settle()
    assert placement_violations(world.snapshot, world.service("web")) == ()
    assert len({task.node_id for task in world.running("web")}) == 4
