"""Unattended worker lifecycle: it boots before its manager, joins twice, gets a termination notice, is removed.

The tests form one scenario, and run in this order.
"""

import json
from collections.abc import Iterator

import pytest
from lib.labs.bare_lab import bare_lab, firewall
from lib.labs.cluster import Cluster

pytestmark = pytest.mark.thorough

UNUSED_ADDRESS = "10.77.1.9"
"""In the lab's own network."""


@pytest.fixture(scope="module")
def two() -> Iterator[Cluster]:
    with bare_lab() as lab:
        yield Cluster(lab)


def token_of(two: Cluster) -> str:
    return two.pyswarm("join-token", "-q", "worker", on="m1").strip()


def test_repeated_init_succeeds_only_on_request_and_with_matching_settings(two: Cluster) -> None:
    words = ("init", "--quiet", "--label", "zone=a", "--remove-down-nodes-after", "10s")
    node_id = two.pyswarm(*words, "--if-needed", on="m1")
    assert node_id.split() == [two.nodes()[0]["ID"]]
    assert two.pyswarm(*words, "--if-needed", "--data-path-port", "4789", on="m1") == node_id
    assert "already part of a cluster" in two.refused(*words, on="m1")
    assert "4789 instead of 5000" in two.refused(*words, "--if-needed", "--data-path-port", "5000", on="m1")


def test_a_machine_that_could_never_open_a_session_is_not_admitted(two: Cluster) -> None:
    with firewall(two.lab.host("m1"), "tcp dport 2377 reject with tcp reset"):
        output = two.refused("join", "--token", token_of(two), "--wait", "1s", "m1", on="w1")
    assert "could not join through any manager within 1 s" in output
    assert "port 2377 of m1" in output
    assert len(two.nodes()) == 1


def test_a_wrong_token_fails_without_waiting(two: Cluster) -> None:
    assert "token" in two.refused("join", "--token", token_of(two)[:-25] + "0" * 25, "--wait", "1h", "m1", on="w1")


def test_a_machine_waits_for_one_of_its_managers_and_has_its_labels_from_the_start(two: Cluster) -> None:
    worker = two.lab.host("w1")
    (file := worker.state / "token").write_text(token_of(two) + "\n")
    with firewall(two.lab.host("m1"), "tcp dport 2378 reject with tcp reset"):
        joining = worker.popen(
            "pyswarm", "join", "--token-file", str(file), "--wait", "2m", "--label", "zone=b", "m1", UNUSED_ADDRESS
        )
        assert joining.stderr is not None
        assert any("waiting for a manager" in line for line in joining.stderr)
    assert joining.communicate(timeout=120)[0] == "This node joined a swarm as a worker.\n"
    (node,) = json.loads(two.pyswarm("node", "inspect", "w1", on="m1"))
    assert node["Description"]["Engine"]["Labels"] == {"zone": "b"}
    assert not node["Spec"].get("Labels")


def test_repeated_join_succeeds_only_on_request_and_for_the_same_cluster(two: Cluster) -> None:
    token = token_of(two)
    again = two.lab.host("w1").run("pyswarm", "join", "--if-needed", "--token-file", "-", "m1", input=token)
    assert again.stdout == "This node is already a worker of this swarm.\n"
    assert "already part of a cluster" in two.refused("join", "--token", token, "m1", on="w1")
    foreign = f"SWMTKN-1-{'0' * 50}-{'0' * 25}"
    assert "a different cluster" in two.refused("join", "--if-needed", "--token", foreign, "m1", on="w1")
    assert "b instead of c" in two.refused("join", "--if-needed", "--token", token, "--label", "zone=c", "m1", on="w1")


def test_a_manager_that_may_not_leave_is_not_drained(two: Cluster) -> None:
    assert "Demote it first" in two.refused("leave", "--drain", on="m1")
    assert {node["Availability"] for node in two.nodes()} == {"Active"}


def test_termination_notice_moves_tasks_first_and_a_stuck_one_does_not_block(two: Cluster) -> None:
    rest = ("--quiet", "--stop-grace-period", "1s", "--replicas", "2", two.web_image("1"))
    two.pyswarm("service", "create", "--name", "moves", *rest)
    two.pyswarm("service", "create", "--name", "stuck", "--constraint", "engine.labels.zone==b", *rest)
    assert {replica.host for replica in two.running("moves")} == {"m1", "w1"}

    left = two.lab.host("w1").run("pyswarm", "leave", "--drain", "--drain-timeout", "8s")

    assert "tasks left on this node" in left.stderr
    assert "timed out; tasks left" in left.stderr
    two.until(lambda: [replica.host for replica in two.running("moves")] == ["m1", "m1"], "both replicas on m1")
    assert not two.containers(two.lab.host("w1"))


def test_the_node_that_is_gone_is_removed(two: Cluster) -> None:
    two.until(lambda: [node["Hostname"] for node in two.nodes()] == ["m1"], "the removal", timeout_seconds=60)


def test_an_empty_node_leaves_at_once_and_a_cut_off_one_after_the_timeout(two: Cluster) -> None:
    worker, join = two.lab.host("w1"), ("join", "--token", token_of(two), "m1")
    two.pyswarm(*join, on="w1")
    assert "Warning" not in worker.run("pyswarm", "leave", "--drain").stderr
    two.pyswarm(*join, on="w1")
    with firewall(two.lab.host("m1"), 'iifname "eth0" tcp dport 2377 reject with tcp reset'):
        output = worker.run("pyswarm", "leave", "--drain", "--drain-timeout", "1s").stderr
    assert "leaving without being drained" in output


def test_a_lab_whose_only_manager_was_killed_is_ready_when_it_reports_up(two: Cluster) -> None:
    two.lab.kill("m1")
    two.lab.form_cluster()
    assert "Leader" in two.lab.host("m1").run("pyswarm", "node", "ls").stdout
