"""Permanent quorum loss: one manager forces a new cluster with all state, and the others rejoin it."""

import json

import pytest
from lib.labs.cluster import SERVICE, Cluster

pytestmark = pytest.mark.thorough


def _rejoin(cluster: Cluster, host: str, first: str) -> None:
    """Have a machine whose node was removed leave, and join again as a manager."""
    machine = cluster.lab.host(host)
    machine.run("pyswarm", "leave", "--force", timeout_seconds=90)
    token = cluster.pyswarm("join-token", "-q", "manager", on=first).strip()
    # Join by name, which is in /etc/hosts: no DNS server answers in a lab.
    machine.run("pyswarm", "join", "--token", token, f"{first}:2377", timeout_seconds=90)


def _reports_removal(cluster: Cluster, name: str) -> bool:
    done = cluster.lab.host(name).run("pyswarm", "node", "ls", check=False, timeout_seconds=60)
    return done.returncode == 1 and "was removed from the cluster" in done.stderr and "pyswarm leave" in done.stderr


def test_the_surviving_manager_forces_a_new_cluster_and_tasks_keep_running(web: Cluster):
    survivor = web.leader()
    lost = [name for name in web.managers() if name != survivor]
    web.pyswarm("node", "update", "--label-add", "zone=a", "w1")
    tokens = {role: web.pyswarm("join-token", "-q", role) for role in ("worker", "manager")}
    assert "have a quorum" in web.refused("init", "--force-new-cluster", on=survivor)
    assert "not a manager" in web.refused("init", "--force-new-cluster", on="w1")
    kept = {r.id for r in web.running() if r.host not in lost}

    status = json.loads(web.pyswarm("raft", "status", "--format", "json", on=lost[0]))
    assert (status["Quorum"], status["FaultTolerance"], status["LeaderHostname"]) == ("held", 1, survivor)
    assert {m["Hostname"]: m["Voter"] for m in status["Members"]} == dict.fromkeys(web.managers(), True)

    for name in lost:
        web.lab.kill(name)

    output = web.refused("raft", "status", on=survivor)
    assert "1 of 3 managers respond and 2 are needed" in output
    assert all(name in output for name in lost)

    def is_refused() -> bool:
        return "majority" in web.refused("service", "scale", "-d", f"{SERVICE}=7", on=survivor)

    web.until(is_refused, "writes to be refused")

    output = web.pyswarm("init", "--force-new-cluster", on=survivor, timeout_seconds=90)
    assert f"Removed: {', '.join(sorted(lost))}." in output
    assert web.managers() == [survivor]
    assert {role: web.pyswarm("join-token", "-q", role, on=survivor) for role in tokens} == tokens
    web.until(lambda: len(web.running(on=survivor)) == 6, "six replicas on what is left")
    assert kept <= {r.id for r in web.running(on=survivor)}, "a task of a live node was touched"
    assert '"zone": "a"' in web.pyswarm("node", "inspect", "w1", on=survivor)
    web.pyswarm("service", "scale", "-d", f"{SERVICE}=7", on=survivor)
    web.until(lambda: len(web.running(on=survivor)) == 7, "a seventh")

    # The others come back unaware. They form a majority of the old membership and may briefly elect a leader; the
    # surviving manager notifies them that they were removed.
    for name in lost:
        web.lab.boot(name)
    for name in lost:
        web.until(lambda name=name: _reports_removal(web, name), f"{name} to know that it was removed")
        assert "removed from the cluster" in web.refused("raft", "status", on=name)
    assert {n["Hostname"] for n in web.nodes(on=survivor)} == {survivor, "w1", "w2"}
    assert len(web.running(on=survivor)) == 7

    for name in lost:
        _rejoin(web, name, survivor)
    web.until(lambda: sorted(web.managers()) == sorted([survivor, *lost]), "three managers again")
