"""A few seeds of `run_cluster.py --defaults`, and managers that lack one protection each, which they must find."""

from functools import partial
from typing import Any, NamedTuple

import pytest
from lib.cluster_sim.replicas.defaults.rules import FINDS_DATA, ONE_COPY, ONE_WRITER, RUNS_WHEN_DUE
from lib.cluster_sim.replicas.defaults.scenario import DefaultsSimulation
from lib.cluster_sim.simulation import Broken, simulate

from pyswarm.common.rules.storage import persistence
from pyswarm.manager.core.dispatcher import required_volumes
from pyswarm.manager.core.operations import stacks
from pyswarm.manager.core.tasks import run_guard
from pyswarm.manager.member import recover
from pyswarm.manager.store.changes import Plan


class Defect(NamedTuple):
    rule: str
    seed: int
    patch: tuple[Any, str, Any]


DEFECTS = {
    "anonymous volumes get no names": Defect(FINDS_DATA, 0, (persistence, "keeps_anonymous_volumes", lambda _: False)),
    "no node checks host folders": Defect(FINDS_DATA, 21, (required_volumes, "protected_folders", lambda _: ())),
    "a restore asks no node": Defect(FINDS_DATA, 11, (recover, "expect_inventories", lambda _: Plan())),
    "a silent writer is replaced": Defect(ONE_WRITER, 14, (persistence, "_is_sole_writer", lambda _: False)),
    "a deploy runs a scheduled job": Defect(
        RUNS_WHEN_DUE, 16, (stacks, "changed_service", partial(stacks.changed_service, runs_now=True))
    ),
    "a silent run is repeated": Defect(ONE_COPY, 62, (run_guard, "waits_for_silent_nodes", lambda _: False)),
}


@pytest.mark.parametrize("name", DEFECTS)
def test_a_seed_passes_only_with_the_protection(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    rule, seed, patch = DEFECTS[name]
    assert simulate(seed, DefaultsSimulation).checks[f"checked: {rule}"] > 0

    monkeypatch.setattr(*patch)
    with pytest.raises(Broken, match=f"^seed {seed}: InvariantBroken: {rule}"):
        simulate(seed, DefaultsSimulation)
