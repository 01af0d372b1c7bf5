"""A machine that boots from a copy of another's disk, and clocks that jump: no healthy task is touched."""

import time
from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.host_faults import clone_host, enable_clock_offset, remove_host, set_clock_offset
from lib.labs.startup import new_lab

pytestmark = pytest.mark.thorough

DAY = 24 * 3600.0
MANAGERS = ["m1", "m2", "m3"]


@pytest.fixture(scope="module")
def faulty() -> Iterator[Cluster]:
    """Three managers and a worker with one replica each, and clocks that can be set."""
    with new_lab(managers=3, workers=1) as lab:
        for host in lab.hosts.values():
            enable_clock_offset(host)
            # So that on a busy machine only the faults change the leader.
            host.extra_config = "[raft]\nelection-seconds = [3.0, 6.0]\n"
        lab.start_network()
        lab.form_cluster()
        cluster = Cluster(lab)
        # Likewise for nodes: their timeout becomes 7 s, which is still shorter than the jumps of the clock.
        cluster.pyswarm("update", "--dispatcher-heartbeat=2s")
        cluster.deploy_web(4)
        yield cluster


def has_condition(cluster: Cluster, host: str, type: str, *, on: str) -> bool:
    return type in cluster.pyswarm("node", "inspect", host, on=on)


def leads(cluster: Cluster, host: str, *, on: str) -> bool:
    return any(node["Hostname"] == host and node["ManagerStatus"] == "Leader" for node in cluster.nodes(on=on))


def disturbances(cluster: Cluster) -> tuple[object, int]:
    """Return what must not change: the processes of all containers, and how often a node was declared down."""
    containers = {name: cluster.containers(cluster.lab.host(name)) for name in (*MANAGERS, "w1")}
    return containers, sum(cluster.log(name, "pyswarm-manager").count("node is down") for name in MANAGERS)


@pytest.mark.parametrize("original", ["w1", "m2"])
def test_a_clone_is_refused_also_by_the_next_leader_and_can_join_as_a_new_node(faulty: Cluster, original: str):
    lab, before = faulty.lab, disturbances(faulty)
    clone = clone_host(lab, original)
    faulty.until(lambda: "duplicate node identity" in faulty.pyswarm("info", on=clone.name), "the clone's refusal")
    assert "pyswarm leave --force" in clone.run("pyswarm", "doctor", check=False).stdout
    faulty.until(lambda: has_condition(faulty, original, "DuplicateIdentity", on="m1"), "the condition")
    faulty.until(lambda: not faulty.containers(clone), "the clone to have no task")

    leader = faulty.leader()
    refusals = {name: faulty.log(name, "pyswarm-manager").count("duplicate node identity") for name in MANAGERS}
    lab.host(leader).run("kill", str(daemon_pid(lab.host(leader), "pyswarm-manager")))
    faulty.until(lambda: faulty.leader() != leader, "another leader")
    leader = faulty.leader()
    faulty.until(
        lambda: faulty.log(leader, "pyswarm-manager").count("duplicate node identity") > refusals[leader],
        "the next refusal",
    )

    clone.run("pyswarm", "leave", "--force")
    faulty.until(lambda: all(faulty.nodes(on=name) for name in MANAGERS), "the former leader to be back")
    token = faulty.pyswarm("join-token", "-q", "worker", on="m1").strip()
    clone.run("pyswarm", "join", "--token", token, "--advertise-addr", clone.address, f"{lab.host('m1').address}:2377")
    assert [(node["Status"], node["Availability"]) for node in faulty.nodes()] == [("Ready", "Active")] * 5
    assert faulty.managers() == MANAGERS
    assert disturbances(faulty) == before
    clone.run("pyswarm", "leave")
    faulty.pyswarm("node", "rm", clone.name, on="m1")
    remove_host(lab, clone.name)


@pytest.mark.parametrize(("victim", "days"), [("leader", 100), ("leader", -100), ("w1", 100)])
def test_a_clock_that_jumps_for_ten_seconds_moves_no_task(faulty: Cluster, victim: str, days: int):
    before = disturbances(faulty)
    name = faulty.leader() if victim == "leader" else victim
    witness = next(manager for manager in MANAGERS if manager != name)
    set_clock_offset(faulty.lab.host(name), days * DAY)
    ends_at = time.monotonic() + 10.0
    faulty.until(lambda: has_condition(faulty, name, "ClockSkew", on=witness), "the condition")
    if victim == "leader":
        faulty.until(lambda: not leads(faulty, name, on=witness), "the leader to step down")
    time.sleep(max(0.0, ends_at - time.monotonic()))
    set_clock_offset(faulty.lab.host(name), 0.0)
    faulty.until(lambda: not has_condition(faulty, name, "ClockSkew", on=witness), "the condition to clear")
    assert {node["Status"] for node in faulty.nodes()} == {"Ready"}
    assert "Error" not in faulty.pyswarm("info", on=name)
    assert disturbances(faulty) == before
