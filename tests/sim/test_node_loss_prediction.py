"""A few seeds of `run_cluster.py --node-loss`, and predictions with known defects, which it must find."""

import subprocess
import sys
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

import pytest
from lib.cluster_sim import node_loss
from lib.cluster_sim.simulation import Broken
from lib.specs.builders import GIB
from msgspec.structs import replace

from pyswarm.manager.api.explain.node_loss import predict_loss
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.node_loss import NodeLoss, Outcome


@pytest.mark.long
@pytest.mark.timeout(150)
def test_no_promised_service_stays_down() -> None:
    output = _run_seeds("--seeds=20")
    for outcome in (Outcome.KEEPS_SERVING, Outcome.RESTARTS, Outcome.STAYS_DOWN, "lost", "has a copy"):
        assert f"{outcome} -> {outcome}" in output


@pytest.mark.long
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(1107, id="an update competes for its room with or without the loss"),
        pytest.param(1614, id="a service follows one that may lack its host path"),
        pytest.param(1665, id="a service follows one that has a pending replica"),
        pytest.param(2203, id="the only node left has a full disk"),
        pytest.param(2365, id="a drain sends an exclusive mount to the dead node"),
    ],
)
def test_rare_clusters_get_a_true_answer(seed: int) -> None:
    _run_seeds("--seeds=1", f"--first={seed}", "--processes=1")


def _run_seeds(*options: str) -> str:
    command = [sys.executable, Path(__file__).with_name("run_cluster.py"), "--node-loss", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=140)
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-2000:]
    return done.stdout


def ignores_memory(snapshot: Snapshot, node_ids: Collection[str], **options: Any) -> NodeLoss:
    changes = []
    for node in snapshot.nodes():
        resources = replace(node.description.resources, memory_bytes=1024 * GIB)
        changes.append(Update(replace(node, description=replace(node.description, resources=resources))))
    return predict_loss(snapshot.with_changes(changes, version=snapshot.version + 1), node_ids, **options)


def ignores_quorum(*arguments: Any, **options: Any) -> NodeLoss:
    return predict_loss(*arguments, **options | {"voters": {}})


def promises_when_uncertain(*arguments: Any, **options: Any) -> NodeLoss:
    loss = predict_loss(*arguments, **options)
    services = (replace(s, outcome=Outcome.RESTARTS) if s.outcome == Outcome.UNCERTAIN else s for s in loss.services)
    return replace(loss, services=tuple(services))


def omits_outages(*arguments: Any, **options: Any) -> NodeLoss:
    loss = predict_loss(*arguments, **options)
    return replace(loss, services=tuple(s for s in loss.services if s.outcome != Outcome.STAYS_DOWN))


def invents_copies(*arguments: Any, **options: Any) -> NodeLoss:
    loss = predict_loss(*arguments, **options)
    return replace(loss, data=tuple(replace(item, is_lost=False) for item in loss.data))


DEFECTS = [
    (ignores_memory, "predicted `restarts elsewhere`, but it stays down"),
    (ignores_quorum, "wrong quorum"),
    (promises_when_uncertain, "predicted `restarts elsewhere`, but it stays down"),
    (omits_outages, "predicted `unaffected`, but it stays down"),
    (invents_copies, "predicted `has a copy`, and it is lost"),
]


@pytest.mark.thorough
@pytest.mark.timeout(300)
@pytest.mark.parametrize(("defect", "violation"), DEFECTS)
def test_a_defective_prediction_is_found(
    monkeypatch: pytest.MonkeyPatch, defect: Callable[..., NodeLoss], violation: str
) -> None:
    monkeypatch.setattr(node_loss, "predict_loss", defect)
    with pytest.raises(Broken, match=violation):
        list(map(node_loss.simulate_loss, range(200)))
