"""A few seeds of `run_cluster.py --replicas` and `--history`, and managers with known defects, which they must find."""

import subprocess
import sys
from pathlib import Path

import pytest
from lib.cluster_sim.replicas.defaults.rules import RULES
from lib.cluster_sim.replicas.history import compare_history_limits
from lib.cluster_sim.replicas.scenario import ReplicaSimulation
from lib.cluster_sim.simulation import Broken, simulate
from msgspec.structs import replace

from pyswarm.manager.core.orchestrator import reconcile
from pyswarm.manager.core.orchestrator.successors import as_successor
from pyswarm.manager.core.orchestrator.updates.prefetch import PrefetchPolicy
from pyswarm.manager.core.orchestrator.updates.working_version import VersionPolicy
from pyswarm.manager.core.volumes.locations import VolumeLocations

pytestmark = pytest.mark.timeout(300)

DEFECTS = {
    "a replica finds its data": (VolumeLocations, "of_slot", lambda *_: None),
    "a replica keeps its room": (reconcile, "hand_over_room", lambda *_, **__: ()),
    "a task stops only for one that fits": (PrefetchPolicy, "task_to_keep", lambda *_: None),
    "a paused update leaves the working version": (VersionPolicy, "_holds_back", lambda *_: False),
    "only the canary is updated": (VersionPolicy, "_holds_back", lambda *_: False),
}


@pytest.mark.long
def test_replicas_keep_their_data_their_room_and_a_working_version() -> None:
    output = _run_seeds("--replicas", "--seeds=30")
    for rule in (*DEFECTS, *RULES):
        assert f"checked: {rule}" in output


@pytest.mark.long
def test_the_history_limit_changes_no_decision() -> None:
    assert "the same with every history limit" in _run_seeds("--history", "--seeds=10")


def _run_seeds(*options: str) -> str:
    command = [sys.executable, Path(__file__).with_name("run_cluster.py"), *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=280)
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-2000:]
    return done.stdout


@pytest.mark.thorough
@pytest.mark.parametrize("rule", DEFECTS)
def test_a_manager_that_breaks_a_rule_is_found(monkeypatch: pytest.MonkeyPatch, rule: str) -> None:
    monkeypatch.setattr(*DEFECTS[rule])
    assert any(rule in _violation(seed) for seed in range(200))


def _violation(seed: int) -> str:
    try:
        simulate(seed, ReplicaSimulation)
    except Broken as broken:
        return str(broken)
    return ""


@pytest.mark.thorough
def test_a_delay_that_depends_on_the_history_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def delayed(snapshot, service, task, *arguments, **options):
        task = as_successor(snapshot, service, task, *arguments, **options)
        return replace(task, start_after=task.start_after + len(snapshot.tasks_of_service(service.id)) / 1000)

    monkeypatch.setattr(reconcile, "as_successor", delayed)
    with pytest.raises(Broken, match="changes a decision"):
        list(map(compare_history_limits, range(10)))
