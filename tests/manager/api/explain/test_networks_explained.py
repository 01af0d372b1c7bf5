"""What `pyswarm why` and a plan report about networks."""

from lib.specs.builders import a_node, a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.specs.differences import differences
from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.networks import NetworkTrouble, Subnet


def why(world: World, name: str) -> Explanation:
    return explain(world.snapshot, name, [])


def test_addresses_are_shown_with_their_ipv6_twins():
    world = World()
    world.create_network("net", ipv6=True, subnets=(Subnet("fd00:1::/64"),))
    (virtual,) = world.create(a_service_spec(networks=("net",))).virtual_addresses
    world.settle()
    assert "on network net at 10.232.0.2 and fd00:1::2" in why(world, "web.1").facts
    assert why(world, "web").facts[-1].startswith(f"on network net with the virtual address {virtual.address} and fd00")


def test_a_full_network_is_reported_with_its_address_holders_and_remedies():
    world = World(nodes=2)
    world.create_network("net", subnets=(Subnet("10.9.0.0/29"),))
    world.create(a_service_spec(networks=("net",), replicas=4))
    world.settle()
    world.kill("n2")
    for _ in range(3):
        world.round(not_after=world.clock.now() + 1)
    explanation = why(world, "web")
    assert "2 pending: no address is left on network net (5 in 10.9.0.0/29)" in explanation.facts
    assert explanation.facts[-2:] == (
        "network net is full: 4 tasks and 1 service are on it",
        "2 of those tasks are on nodes that are down, and keep their addresses: they may run",
    )
    waiting = next(task for task in world.tasks("web") if not task.node_id)
    assert why(world, waiting.id).remedies == explanation.remedies
    assert [
        "network create --subnet" in explanation.remedies[0],
        "`pyswarm node rm n2`" in explanation.remedies[1],
    ] == [True, True]
    assert "could run here, but no address is left" in why(world, "n1").facts[-1]


def test_nodes_that_do_not_support_a_network_are_reported_with_remedies():
    world = World(nodes=1)
    world.join(a_node("old"))
    world.create_network("net", options={"encrypted": ""})
    world.create(a_service_spec(networks=("net",)))
    world.settle()
    explanation = why(world, "web")
    assert [(g.nodes, v.filter, v.refusal) for g in explanation.groups for v in g.verdicts if v.refusal] == [
        (("n1",), "networks", "cannot encrypt (no WireGuard)"),
        (("old",), "networks", "has not reported its network support yet"),
    ]
    assert [remedy[:16] for remedy in explanation.remedies] == ["Give node n1 a k", "Start pyswarmd o"]


def test_a_nodes_network_problems_are_reported_for_it_and_for_what_they_affect():
    world = World(nodes=1)
    world.create_network("net")
    world.create(a_service_spec(networks=("net",)))
    world.create(a_service_spec("loner"))
    world.settle()
    (node,) = world.snapshot.nodes()
    problems = (NetworkTrouble("does not hear n2 on udp 4789", "Open the port."),)
    world.apply([Update(replace(node, status=replace(node.status, network_troubles=problems)))])
    for name in ("n1", "web", "web.1"):
        explanation = why(world, name)
        assert (explanation.facts[-1], explanation.remedies) == (
            "node n1: does not hear n2 on udp 4789",
            ("Open the port.",),
        )
    assert why(world, "loner").remedies == why(world, "loner.1").remedies == ()


def test_a_plan_shows_networks_by_their_names():
    lines = differences(a_service_spec(), a_service_spec(networks=("Back", "front")))
    assert lines == ("task_template.networks: none -> Back, front",)
