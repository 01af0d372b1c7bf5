"""A few seeds of `run_cluster.py --releases`, and managers that behave as a client used to, which they must find."""

from collections import Counter

import pytest
from lib.cluster_sim.releases import STEPS_END, WHOLE_RELEASE, ReleaseSimulation
from lib.cluster_sim.simulation import Broken, simulate

from pyswarm.manager.core.releases import rollout, transitions
from pyswarm.proto.model.releases import Baseline, ReleaseFailure

pytestmark = pytest.mark.long

SEEDS = range(4)


def outcomes_of(seeds: range) -> Counter[str]:
    return sum((simulate(seed, ReleaseSimulation).faults for seed in seeds), Counter[str]())


def test_every_stack_ends_as_one_whole_release() -> None:
    assert outcomes_of(SEEDS).keys() >= {"succeeded", "undone", "superseded"}


DEFECTS = {
    "nobody applies the later stages": (
        WHOLE_RELEASE,
        (rollout._Advance, "_apply_next_stage", lambda self: self._fail(ReleaseFailure(reason="the client has died"))),
    ),
    "half a deploy becomes the baseline": (
        WHOLE_RELEASE,
        (transitions, "next_baseline", lambda stack, states: Baseline(number=stack.current, was_empty=not states)),
    ),
    "a deploy does not wait for a step": (STEPS_END, (transitions, "running_step", lambda *_: "")),
}


@pytest.mark.parametrize("name", DEFECTS)
def test_the_seeds_find_a_defect(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    rule, patch = DEFECTS[name]
    monkeypatch.setattr(*patch)
    with pytest.raises(Broken, match=rule):
        outcomes_of(range(20))
