"""What nodes do during a root rotation: streams and connections continue, and agents may be killed at any time."""

from collections.abc import Iterator

import pytest
from lib.docker_api.docker_hosts import DEBIANS_CLIENT
from lib.labs.cluster import Cluster, daemon_pid
from lib.pki.rotation_lab import assert_only_root

from pyswarm.common.rpc.tls import read_certificates

pytestmark = pytest.mark.exhaustive

COUNTER = "n=0; while :; do n=$((n+1)); echo $n; sleep 0.2; done"


@pytest.fixture
def counter(cluster: Cluster) -> Iterator[Cluster]:
    """A task on w1 that prints consecutive numbers."""
    placed = ("--name", "counter", "--constraint", "node.hostname==w1", "--stop-grace-period", "0s")
    cluster.pyswarm("service", "create", *placed, "--entrypoint", "/bin/sh", cluster.web_image("1"), "-c", COUNTER)
    yield cluster
    cluster.pyswarm("service", "rm", "counter")


def test_followed_logs_and_a_workers_engine_outlast_a_rotation(counter: Cluster) -> None:
    leader = counter.leader()
    follower = next(name for name in counter.managers() if name != leader)
    worker = counter.lab.host("w2")
    list_services = (DEBIANS_CLIENT, "-H", f"unix://{worker.state}/run/pyswarm/docker.sock", "service", "ls")
    assert "counter" in worker.run(*list_services).stdout
    follow = ("pyswarm", "service", "logs", "-f", "--raw", "counter")
    with counter.lab.host(leader).popen(*follow) as direct, counter.lab.host(follower).popen(*follow) as forwarded:
        try:
            counter.pyswarm("ca", "--rotate")
            last = int(counter.pyswarm("service", "logs", "--raw", "--tail", "1", "counter")) + 5
            for process in (direct, forwarded):
                assert process.stdout is not None
                assert [process.stdout.readline() for _ in range(last)] == [f"{n + 1}\n" for n in range(last)]
        finally:
            direct.kill()
            forwarded.kill()
    assert "counter" in worker.run(*list_services).stdout


def test_an_agent_that_is_killed_after_each_write_completes_the_rotation(counter: Cluster) -> None:
    host, directory = counter.lab.host("w1"), counter.certificates("w1")
    containers, held = counter.containers(host), read_certificates(directory)
    counter.pyswarm("ca", "--rotate", "--detach")
    for step in ("the bundle", "the certificate", "the new root alone"):
        pid = daemon_pid(host, "pyswarm-worker")
        counter.until(lambda before=held: read_certificates(directory) != before, f"w1 to install {step}")
        host.run("kill", "-9", str(pid))
        held = read_certificates(directory)
        counter.until(lambda killed=pid: daemon_pid(host, "pyswarm-worker") != killed, "the agent to restart")
    counter.pyswarm("ca", "--watch")
    assert_only_root(counter, counter.pyswarm("ca"))
    assert counter.containers(host) == containers


def test_a_skipped_node_says_that_it_must_rejoin_and_the_remedy_works(cluster: Cluster) -> None:
    cluster.lab.kill("w2")
    cluster.until(lambda: any(node["Status"] == "Down" for node in cluster.nodes()), "w2 to be down")
    cluster.pyswarm("ca", "--rotate", "--force")
    cluster.lab.boot("w2")
    worker = cluster.lab.host("w2")

    def info() -> str:
        done = worker.run("pyswarm", "info", check=False)
        return done.stdout + done.stderr

    cluster.until(lambda: "was rotated without this node" in info(), "w2 to find the cause")
    assert "pyswarm leave --force" in info()
    cluster.pyswarm("leave", "--force", on="w2")
    cluster.pyswarm("node", "rm", "w2")
    token = cluster.pyswarm("join-token", "-q", "worker").strip()
    cluster.pyswarm("join", "--token", token, f"{cluster.lab.host('m1').address}:2377", on="w2")
    assert_only_root(cluster, cluster.pyswarm("ca"))
