"""The floating address with the real keepalived. The tests share one lab, and run in this order."""

import json
import subprocess
import time
from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import formed_lab
from lib.routes.route_lab import RouteLab

from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.topology import GATEWAY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

ADDRESS = "10.77.9.9"
WORKERS = ("w1", "w2")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=2) as lab:
        cluster = Cluster(lab)
        image = cluster.web_image("1")
        cluster.pyswarm("service", "create", "--name", "web", "--mode", "global", "--publish", "8080:80", image)
        yield cluster


def holders(cluster: Cluster) -> list[str]:
    """Ask the kernels."""
    return [host.name for host in cluster.up() if f" {ADDRESS}/" in host.run("ip", "-4", "-o", "address").stdout]


def holder(cluster: Cluster) -> str:
    cluster.until(lambda: len(holders(cluster)) == 1, "a single holder", 15)
    (name,) = holders(cluster)
    return name


def answers(cluster: Cluster, port: int = 8080) -> bool:
    curl = ("curl", "-sf", "--noproxy", "*", "--max-time", "0.3", "-HHost: shop.test", f"http://{ADDRESS}:{port}/")
    return subprocess.run(cluster.lab.switch.command(*curl), capture_output=True, check=False).returncode == 0


def observe(cluster: Cluster, seconds: float) -> set[tuple[str, ...]]:
    """Return every set of holders that was seen."""
    deadline, observations = time.monotonic() + seconds, set()
    while time.monotonic() < deadline:
        observations.add(tuple(holders(cluster)))
    return observations


def run_file(cluster: Cluster, host: str, name: str) -> str:
    machine = cluster.lab.host(host)
    return machine.run("cat", f"{machine.state}/run/pyswarm/floating/{name}").stdout


def keepalived_pids(cluster: Cluster, host: str) -> list[str]:
    return [run_file(cluster, host, name).strip() for name in ("vrrp.pid", "keepalived.pid")]


def supervisor_pid(host: LabHost) -> str:
    return host.run("ps", "-o", "ppid=", "-p", str(daemon_pid(host, "pyswarm-worker"))).stdout.strip()


def settle(cluster: Cluster) -> str:
    """Wait until all nodes take part again, and return the holder."""
    cluster.until(lambda: all(node["Status"] == "Ready" for node in cluster.nodes("m1")), "ready nodes")
    assert "Warning" not in cluster.lab.host("m1").run("pyswarm", "update", "--floating-address", ADDRESS).stderr
    return holder(cluster)


def move_to_a_worker(cluster: Cluster) -> str:
    if settle(cluster) == "m1":
        cluster.lab.host("m1").run("kill", "-TERM", keepalived_pids(cluster, "m1")[1])
        cluster.until(lambda: holders(cluster) in (["w1"], ["w2"]), "a worker to take over", 15)
    return holder(cluster)


def test_unusable_addresses_are_refused_with_the_cause(cluster: Cluster) -> None:
    def refusal(address: str) -> str:
        return cluster.refused("update", "--floating-address", address, on="m1")

    assert "is the address of node w1" in refusal(cluster.lab.host("w1").address)
    assert "not in the subnet of any interface" in refusal("192.0.2.7")
    assert f"answers for {GATEWAY}" in refusal(GATEWAY)
    assert "FloatingAddress" not in cluster.info("m1")


@pytest.mark.journey("floating address")
def test_one_node_holds_the_address_and_serves_published_ports(cluster: Cluster) -> None:
    output = cluster.pyswarm("update", "--floating-address", ADDRESS)
    (name,) = holders(cluster)
    assert output == f"Node {name} holds {ADDRESS}.\n"
    assert cluster.info("m1")["FloatingAddressHolders"] == [name]
    assert answers(cluster)
    host = cluster.lab.host(name)
    assert json.loads(host.run("ip", "-j", "route", "get", GATEWAY).stdout)[0]["prefsrc"] == host.address


def test_restarting_pyswarmd_does_not_move_it(cluster: Cluster) -> None:
    name = holder(cluster)
    host = cluster.lab.host(name)
    worker = daemon_pid(host, "pyswarm-worker")
    daemons = [daemon_pid(node, "pyswarm-floating") for node in cluster.up()]
    host.run("kill", "-TERM", supervisor_pid(host))
    # Longer than the watchdog takes to replace a daemon that it considers hung.
    assert observe(cluster, 25) == {(name,)}
    assert [daemon_pid(node, "pyswarm-floating") for node in cluster.up()] == daemons
    assert settle(cluster) == name
    assert daemon_pid(host, "pyswarm-worker") != worker


@pytest.mark.parametrize("fault", ["killed", "killed with its supervision", "stopped"])
def test_a_failed_keepalived_never_leaves_two_holders(cluster: Cluster, fault: str) -> None:
    name = settle(cluster)
    host, pids = cluster.lab.host(name), keepalived_pids(cluster, name)
    frozen = []
    if fault == "killed with its supervision":
        # Nothing on the node can clean up: only the kernel removes the address.
        daemon = str(daemon_pid(host, "pyswarm-floating"))
        frozen = [supervisor_pid(host)]
        host.run("kill", "-STOP", *frozen, daemon)
        pids.append(daemon)
    host.run("kill", "-STOP" if fault == "stopped" else "-KILL", *pids)
    try:
        assert max(map(len, observe(cluster, 5))) == 1
        assert answers(cluster)
    finally:
        for pid in frozen:
            host.run("kill", "-CONT", pid)
    if fault == "stopped":
        host.run("kill", "-CONT", *pids, check=False)
    assert len(holders(cluster)) == 1


def test_it_leaves_a_drained_node_and_does_not_return(cluster: Cluster) -> None:
    name = settle(cluster)
    cluster.pyswarm("node", "update", "--availability", "drain", name)
    cluster.until(lambda: holders(cluster) not in ([], [name]), "another holder", 15)
    successor = holder(cluster)
    cluster.pyswarm("node", "update", "--availability", "active", name)
    assert successor != name
    assert observe(cluster, 5) == {(successor,)}


def test_a_healed_partition_leaves_one_holder(cluster: Cluster) -> None:
    name = move_to_a_worker(cluster)
    cluster.lab.host(name).partition()
    cluster.until(lambda: answers(cluster), "an answer during the partition", 15)
    cluster.lab.host(name).heal()
    settle(cluster)
    cluster.until(lambda: answers(cluster), "an answer after the partition", 5)


def test_two_holders_are_reported_while_a_firewall_drops_vrrp(cluster: Cluster) -> None:
    host = cluster.lab.host(next(name for name in WORKERS if name != holder(cluster)))
    host.run("nft", "table ip test { chain input { type filter hook input priority 0; ip protocol 112 drop; }; }")
    try:
        cluster.until(lambda: "2 nodes hold" in cluster.pyswarm("alerts"), "the alert", 30)
        assert "2 nodes hold" in cluster.lab.host("m1").run("pyswarm", "doctor", check=False).stdout
    finally:
        host.run("nft", "delete table ip test")
        settle(cluster)


def test_it_answers_within_four_seconds_of_a_power_cut(cluster: Cluster) -> None:
    name = move_to_a_worker(cluster)
    started_at = time.monotonic()
    cluster.lab.kill(name)
    cluster.until(lambda: answers(cluster), "an answer after the power cut", 15)
    seconds = time.monotonic() - started_at
    print(f"the address answered {seconds:.1f} s after the power cut")
    successor = holder(cluster)
    cluster.lab.boot(name)
    assert settle(cluster) == successor
    assert seconds < 4


def test_it_survives_reboots_while_all_managers_are_down(cluster: Cluster) -> None:
    cluster.lab.kill("m1")
    cluster.until(lambda: answers(cluster), "an answer without managers", 15)
    first = holder(cluster)
    (second,) = set(WORKERS) - {first}
    cluster.lab.kill(second)
    runs = cluster.lab.host(second).state / "hook-runs"
    hook = ["sh", "-c", f"echo $PYSWARM_FLOATING_ADDRESS >> {runs}"]
    cluster.lab.host(second).extra_config = f"[network]\nfloating-address-hook = {json.dumps(hook)}\n"
    cluster.lab.boot(second)
    cluster.lab.kill(first)
    cluster.until(lambda: holders(cluster) == [second], "the rebooted node to take over", 40)
    for name in ("m1", first):
        cluster.lab.boot(name)
    assert settle(cluster) == second
    assert runs.read_text() == f"{ADDRESS}\n"


def test_no_data_address_has_changed(cluster: Cluster) -> None:
    for host in cluster.up():
        assert ADDRESS not in cluster.pyswarm("node", "inspect", host.name)
        assert "data path has changed" not in cluster.log(host.name, "pyswarm-worker")


def test_a_route_answers_at_it(cluster: Cluster) -> None:
    RouteLab(cluster).create_backend("shop", "shop.test:8000/http")
    cluster.until(lambda: answers(cluster, 80), "the route")


def test_it_leaves_a_removed_node(cluster: Cluster) -> None:
    name = move_to_a_worker(cluster)
    cluster.pyswarm("node", "rm", "--force", name)
    cluster.until(lambda: holders(cluster) not in ([], [name]), "another holder", 20)
    assert holder(cluster) != name


def test_it_stays_when_all_nodes_are_drained(cluster: Cluster) -> None:
    for node in cluster.nodes("m1"):
        cluster.pyswarm("node", "update", "--availability", "drain", node["Hostname"])
    assert () not in observe(cluster, 6)


def test_removing_the_setting_ends_the_address_and_its_processes(cluster: Cluster) -> None:
    cluster.pyswarm("update", "--floating-address", "")
    assert holders(cluster) == []
    for host in cluster.up():
        assert "keepalived" not in (processes := host.run("ps", "-eo", "args").stdout)
        assert "worker.floating" not in processes
