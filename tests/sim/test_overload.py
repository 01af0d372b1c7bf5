"""The overload scenario of the cluster simulator notices when the eviction policy lacks one of its parts."""

import pytest
from lib.cluster_sim import overload
from lib.cluster_sim.simulation import Broken, simulate

from pyswarm.manager.core.dispatcher import eviction
from pyswarm.manager.core.dispatcher.serving import node_watch

pytestmark = pytest.mark.long

SEEDS = range(9, 100, 10)


def simulate_seeds() -> None:
    for seed in SEEDS:
        simulate(seed, overload.OverloadSimulation)


def test_without_holds_a_healthy_node_is_marked_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_watch, "hold_for", lambda health: eviction.Hold())
    with pytest.raises(Broken, match=r"was declared down for a blip of 0\.00 s"):
        simulate_seeds()


@pytest.mark.parametrize(("rate", "violation"), [(1000, "after the first were due"), (1, "dead nodes are down")])
def test_another_pace_than_the_stated_one_is_noticed(
    monkeypatch: pytest.MonkeyPatch, rate: int, violation: str
) -> None:
    # The stated rate lets ten nodes go down in the first second, so only a larger zone shows a faster one.
    monkeypatch.setattr(overload, "NODES", (40, 40))
    monkeypatch.setattr(eviction, "EVICTIONS_PER_SECOND", rate)
    with pytest.raises(Broken, match=violation):
        simulate_seeds()
