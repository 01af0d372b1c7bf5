"""A service that is spread over labels becomes even on every level, however many nodes each label has."""

from collections import Counter

import pytest
from lib.specs.builders import a_node, a_revision, a_service, a_task

from pyswarm.manager.core.orchestrator.moves.rebalance import rebalance
from pyswarm.manager.store.snapshot import Snapshot


@pytest.mark.parametrize("racks", [2, 3, 5])
def test_nodes_behind_the_emptier_label_become_even_too(racks: int) -> None:
    nodes = [a_node(f"n{n:02}", labels={"rack": f"r{n % racks}"}) for n in range(22)]
    service = a_service("web", replicas=200, preferences=("node.labels.rack",))
    tasks = [a_task(f"t{n:03}", service=service, slot=n + 1, node=nodes[n % 11]) for n in range(200)]
    _, moves = rebalance(Snapshot.of(service, a_revision(service), *nodes, *tasks), [service], now=1.0)
    place = {task.id: task.node_id for task in tasks} | {move.task.id: move.to_node for move in moves}
    for rack in range(racks):
        there = Counter({node.id: 0 for node in nodes if node.spec.labels["rack"] == f"r{rack}"})
        there.update(id for id in place.values() if id in there)
        assert max(there.values()) - min(there.values()) <= 1
