"""A worker that is half broken reports it, gets no tasks meanwhile, and does not pass dead tasks off as running."""

from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster, by_host, daemon_pid
from lib.labs.startup import formed_lab

pytestmark = pytest.mark.thorough

REPORT_SECONDS = 30.0


@pytest.fixture
def pair() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=1) as lab:
        yield Cluster(lab)


def create(cluster: Cluster, name: str, replicas: int, *options: str) -> None:
    cluster.pyswarm(
        "service", "create", "-d", f"--name={name}", f"--replicas={replicas}", *options, cluster.web_image("1")
    )


def wait_for_placement(cluster: Cluster, service: str, **replicas: int) -> None:
    cluster.until(lambda: by_host(cluster.running(service)) == replicas, f"{service} to run as {replicas}")


def wait_for_conditions(cluster: Cluster, expected: str) -> None:
    def is_reported() -> bool:
        return [node["Conditions"] for node in cluster.nodes() if node["Hostname"] == "w1"] == [expected]

    seconds = cluster.until(is_reported, f"w1 to have the conditions {expected!r}", REPORT_SECONDS)
    print(f"conditions {expected!r} after {seconds:.1f} s")


def test_a_full_disk_is_reported_and_avoided_and_its_rejections_are_retried(pair: Cluster) -> None:
    w1 = pair.lab.host("w1")
    containers = w1.state / "var/lib/pyswarm/runtime/containers"
    w1.run("mount", "-t", "tmpfs", "-o", "size=8M", "none", str(containers))
    create(pair, "old", 2)
    wait_for_placement(pair, "old", m1=1, w1=1)
    before = {replica.id for replica in pair.running("old")}

    w1.run("dd", "if=/dev/zero", f"of={containers}/.filler", "bs=4k", check=False)
    wait_for_conditions(pair, "DiskFull")
    create(pair, "avoiding", 3)
    wait_for_placement(pair, "avoiding", m1=3)
    assert set(by_host(pair.replicas("avoiding"))) == {"m1"}
    assert {replica.id for replica in pair.running("old")} == before
    for host in (w1, pair.lab.host("m1")):
        doctor = host.run("pyswarm", "doctor", check=False)
        assert doctor.returncode == 1
        assert f"DiskFull: the file system of {containers} is full" in doctor.stdout

    # Its only eligible node is tried all the same, and its policy allows no restart.
    create(pair, "pinned", 1, "--constraint=node.hostname==w1", "--restart-condition=none")
    pair.until(lambda: "because of the node (DiskFull)" in pair.pyswarm("why", "pinned"), "a rejection by the node")
    w1.run("rm", f"{containers}/.filler")
    wait_for_conditions(pair, "")
    wait_for_placement(pair, "pinned", w1=1)


def test_tasks_that_die_while_the_runtime_cannot_start_are_replaced_also_after_a_reboot(pair: Cluster) -> None:
    create(pair, "web", 4, "--restart-delay=0s")
    wait_for_placement(pair, "web", m1=2, w1=2)
    w1 = pair.lab.host("w1")
    victim = next(iter(pair.containers(w1).values()))
    # So that the reboot below does not get the node declared down, which would replace its tasks anyway.
    pair.pyswarm("update", "--dispatcher-heartbeat=20s")

    lock = w1.state / "var/lib/pyswarm/runtime/lock"
    lock.unlink()
    lock.mkdir()
    w1.run("kill", "-KILL", str(daemon_pid(w1, "pyswarm-runtime")))
    wait_for_conditions(pair, "DaemonUnresponsive")
    w1.run("kill", "-KILL", str(victim))
    wait_for_placement(pair, "web", m1=3, w1=1)

    pair.lab.kill("w1")
    pair.lab.boot("w1")
    wait_for_placement(pair, "web", m1=4)
    wait_for_conditions(pair, "DaemonUnresponsive")
    assert {node["Status"] for node in pair.nodes()} == {"Ready"}

    lock.rmdir()
    wait_for_conditions(pair, "")
    create(pair, "later", 2)
    wait_for_placement(pair, "later", m1=1, w1=1)
