"""The commands that show the prediction of a node's loss, against a whole manager in memory."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node

from pyswarm.cli.doctor.redundancy_findings import redundancy_findings
from pyswarm.cli.view.cluster.node_loss import cost_warnings, demotion_note, loss_text, single_points_text
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.proto.errors import FailedPrecondition, Problem
from pyswarm.proto.model.node_loss import DataImpact, NodeLoss, NodeLossReport, QuorumImpact, ServiceImpact
from pyswarm.proto.model.states import NodeState, Role


@pytest.fixture
def manager(pyswarm: Any) -> Iterator[LiveManager]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("w1", labels={"zone": "a"}))
        create(pyswarm, live, "db", "--constraint", "node.labels.zone==a")
        create(pyswarm, live, "web")
        live.add(a_node("w2"))
        yield live


def create(pyswarm: Any, manager: LiveManager, name: str, *flags: str, digest: str = "@sha256:" + "a" * 64) -> None:
    pyswarm.ok("service", "create", "-d", "--name", name, *flags, f"localhost:1/app:1{digest}")
    manager.until(lambda: bool(manager.running(name)))


def test_why_predicts_the_loss_of_nodes(pyswarm: Any, manager: LiveManager):
    text = " ".join(pyswarm.ok("why", "--without", "w1").split())
    assert "db stays down 1 -> 0 no suitable node" in text
    assert "web restarts elsewhere 1 -> 1 probably on w2" in text
    assert "pyswarm node update --label-add zone=a w2" in text
    (loss,) = json.loads(pyswarm.ok("why", "--without", "w1", "--without", "w2", "--format", "json"))["losses"]
    assert [(service["outcome"], service["surviving"]) for service in loss["services"]] == [("stays down", 0)] * 2
    assert "WITHOUT IT w1 stays down: db `pyswarm" in " ".join(pyswarm.ok("why", "--each").split())
    assert pyswarm.ok("why", "--each", "--without", "w2").startswith("None of")
    assert "db stays down" in " ".join(pyswarm.ok("why", "--drained", "--without", "w1").split())
    assert "no such node: w9" in pyswarm.fails("why", "--without", "w9")


def test_an_image_that_was_found_in_no_registry_is_not_promised(pyswarm: Any, manager: LiveManager):
    create(pyswarm, manager, "loaded", digest="")
    text = " ".join(pyswarm.ok("why", "--without", "w2").split())
    assert "loaded uncertain 1 -> 0 image localhost:1/app:1 has no digest" in text
    assert "Warning" not in pyswarm.run("node", "update", "--availability", "drain", "w2").err


def test_why_says_that_a_node_is_already_down(pyswarm: Any, manager: LiveManager):
    manager.add(a_node("w3", state=NodeState.DOWN))
    assert "node w3 is already down" in pyswarm.run("why", "--without", "w3").err
    assert not pyswarm.run("why", "--without", "w2").err


@pytest.mark.parametrize("words", ["", "--drained", "--without w1 w2", "--each web", "--each --drained --without w1"])
def test_why_refuses_an_unclear_question(pyswarm: Any, words: str):
    assert "why --help" in pyswarm.fails("why", *words.split())


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "status", "is_stranded"),
    [
        ("update --label-rm zone w1", 0, True),
        ("update --label-add zone=b w1", 0, True),
        ("update --availability drain w1", 0, True),
        ("update --availability pause w1", 0, False),
        ("update --label-add disk=ssd w1", 0, False),
        ("rm w1", 1, True),
        ("remove --force w1", 0, True),
        ("rm --force w2", 0, False),
    ],
)
def test_a_change_warns_of_services_that_stay_down(
    pyswarm: Any, manager: LiveManager, words: str, status: int, is_stranded: bool
):
    result = pyswarm.run("node", *words.split())
    assert (result.status, "service db stays down" in result.err) == (status, is_stranded)
    assert result.err.count("Warning") == is_stranded


@pytest.mark.long
@pytest.mark.parametrize(("names", "is_stranded"), [("m1", False), ("m2 m1", True)])
def test_a_demotion_counts_the_earlier_ones(
    pyswarm: Any, manager: LiveManager, monkeypatch: pytest.MonkeyPatch, names: str, is_stranded: bool
):
    monkeypatch.setattr("pyswarm.manager.api.control.servicer.check_demotion", lambda *_: None)  # Raft has one member
    manager.add(a_node("m1", role=Role.MANAGER))
    create(pyswarm, manager, "admin", "--constraint", "node.role==manager", "--constraint", "node.id!=m3")
    manager.add(a_node("m2", role=Role.MANAGER), a_node("m3", role=Role.MANAGER))
    result = [pyswarm.run("node", "demote", "-d", name) for name in names.split()][-1]
    assert (result.status, "service admin stays down" in result.err) == (0, is_stranded), result


def test_a_failed_prediction_does_not_prevent_a_removal(pyswarm: Any, monkeypatch: pytest.MonkeyPatch):
    async def explain(*_arguments: Any) -> None:
        raise FailedPrecondition("it took too long")

    monkeypatch.setattr(ControlServicer, "ExplainNodeLoss", explain)
    with live_manager(pyswarm.paths.manager_socket) as manager:
        manager.add(a_node("w1"))
        result = pyswarm.run("node", "rm", "--force", "w1")
    assert (result.status, result.out) == (0, "w1\n")
    assert "is unknown: it took too long" in result.err


@pytest.mark.parametrize(("voters", "remaining", "has_note"), [(2, 2, True), (3, 3, False), (4, 3, True)])
def test_a_demotion_says_if_no_manager_may_fail_afterwards(voters: int, remaining: int, has_note: bool):
    assert bool(demotion_note(QuorumImpact(voters, remaining))) == has_note


def test_data_is_shown_with_the_age_of_its_copy():
    data = (
        DataImpact("volume", "a", "w1", is_lost=True),
        DataImpact("volume", "b", "w1", copied_at=400),
        DataImpact("image", "c", "w1"),
    )
    loss = NodeLoss(("w1",), ("w1",), data=data)
    text = " ".join(loss_text(loss, now=1000).split())
    assert "volume a w1 none volume b w1 10 minutes ago image c w1 current" in text
    assert list(cost_warnings(NodeLossReport((loss,), now=1000))) == [
        "volume a on w1 has no other copy",
        "volume b on w1 was last copied 10 minutes ago",
    ]


def test_each_remedy_says_what_it_is_for():
    services = tuple(ServiceImpact(name, name, "stays down", remedies=("Add a node.",)) for name in ("api", "db"))
    loss = NodeLoss(("n",), ("n",), services=services, data=(DataImpact("volume", "pg", remedies=("Back it up.",)),))
    assert loss_text(loss, now=0).endswith("  - volume pg: Back it up.\n  - api, db: Add a node.")


def test_control_characters_are_escaped():
    text = "\x1b[2J"
    service = ServiceImpact("s", text, text, cause=text, remedies=(text,))
    loss = NodeLoss(("n",), (text,), services=(service,), data=(DataImpact(text, text),), warnings=(text,))
    (finding,) = redundancy_findings(NodeLossReport((loss,)))
    assert "\x1b" not in loss_text(loss, now=0) + single_points_text(NodeLossReport((loss,))) + finding.message


def test_doctor_never_fails_for_single_points_and_passes_only_a_complete_check():
    def levels(report: NodeLossReport | Problem | None) -> list[str]:
        return [finding.level for finding in redundancy_findings(report)]

    loss = NodeLoss(("n",), ("m1",), QuorumImpact(1, 0, holds=False))
    assert levels(NodeLossReport((loss,) * 50)) == ["note"] * 11
    assert levels(NodeLossReport(unchecked_nodes=1)) == levels(Problem("timeout")) == ["note"]
    assert (levels(NodeLossReport()), levels(None)) == (["ok"], [])
