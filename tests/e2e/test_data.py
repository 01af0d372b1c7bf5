"""Volume affinity: a service waits for the node that has its data, and returns to it when it is recreated."""

from pathlib import Path

import pytest
from lib.labs.cluster import Cluster, Replica, daemon_pid

pytestmark = pytest.mark.thorough

WRITES = "echo started >> /data/starts; exec sleep 1000000"


def test_a_service_waits_for_its_data_and_finds_it_again_when_recreated(cluster: Cluster):
    def create() -> None:
        mount = ("--mount", "type=volume,source=kept,target=/data", "--constraint", "node.role==worker")
        stop = ("--stop-grace-period", "1s", "--entrypoint", "sh")
        cluster.pyswarm("service", "create", "-d", "--name", "db", *mount, *stop, cluster.web_image("1"), "-c", WRITES)

    def has_new_replica(before: Replica | None) -> bool:
        return [r.id != (before.id if before else "") for r in cluster.running("db")] == [True]

    def starts(host: str) -> int:
        file = cluster.lab.host(host).state / "var/lib/pyswarm/runtime/volumes/kept/_data/starts"
        return file.read_text().count("started") if file.exists() else 0

    create()
    cluster.until(lambda: has_new_replica(None), "the service to run")
    (first,) = cluster.running("db")
    cluster.until(lambda: starts(first.host) == 1, "its start to be written")
    cluster.lab.kill(first.host)
    expected_message = f"waits for node {first.host}, which has its volumes"
    cluster.until(
        lambda: expected_message in cluster.pyswarm("service", "ps", "--no-trunc", "db"), "the service to wait"
    )
    cluster.lab.boot(first.host)
    cluster.until(lambda: has_new_replica(first), "the service to run again")
    (second,) = cluster.running("db")
    cluster.until(lambda: starts(first.host) == 2, "the second start to be written where the first one is")

    # Only the managers' instruction protects the volume of a service that waits for a drained node.
    host = cluster.lab.host(first.host)
    cluster.pyswarm("node", "update", "--availability", "drain", first.host)
    cluster.until(lambda: not cluster.running("db") and not cluster.containers(host), "the node to be drained")
    host.run("sh", "-c", "pyswarm ps -aq | xargs -r pyswarm rm")
    assert "kept is kept: service db has its data in it" in host.run("pyswarm", "volume", "prune", "-a", "-f").stderr
    cluster.pyswarm("node", "update", "--availability", "active", first.host)
    cluster.until(lambda: has_new_replica(second), "the service to run after the drain")
    cluster.until(lambda: starts(first.host) == 3, "the third start to be written there too")
    (third,) = cluster.running("db")

    cluster.pyswarm("service", "rm", "db")
    cluster.until(lambda: not cluster.containers(cluster.lab.host(first.host)), "its container to go")
    create()
    cluster.until(lambda: has_new_replica(third), "the new service to run")
    cluster.until(lambda: starts(first.host) == 4, "its start to be written there, too")
    assert [replica.host for replica in cluster.running("db")] == [first.host]
    cluster.pyswarm("service", "rm", "db")


def test_shared_volumes_follow_the_service_and_leave_no_mount(cluster: Cluster, tmp_path: Path):
    options = f"volume-opt=type=none,volume-opt=o=bind,volume-opt=device={tmp_path}"
    volume = f"type=volume,source=shared,target=/data,{options}"
    memory = "type=volume,source=shared-memory,target=/memory,volume-opt=type=tmpfs,volume-opt=device=tmpfs"
    mounts = ("--mount", volume, "--mount", memory)
    create = ("service", "create", "-d", "--name", "app", *mounts, "--constraint", "node.role==worker")
    create += ("--failover", "always")  # by default, the only writer of a share waits for its silent node
    cluster.pyswarm(*create, "--stop-grace-period", "1s", "--entrypoint", "sh", cluster.web_image("1"), "-c", WRITES)
    cluster.until(lambda: len(cluster.running("app")) == 1, "the service to run")
    (first,) = cluster.running("app")
    starts = tmp_path / "starts"
    cluster.until(lambda: starts.exists() and "started" in starts.read_text(), "its start to be written")
    cluster.lab.kill(first.host)
    cluster.until(lambda: [r.host != first.host for r in cluster.running("app")] == [True], "it to run elsewhere")
    cluster.until(lambda: starts.read_text().count("started") == 2, "the second start to be written to the same place")
    cluster.lab.boot(first.host)

    def mounted() -> list[str]:
        return [
            name
            for name, host in cluster.lab.hosts.items()
            for line in host.run("cat", "/proc/self/mountinfo").stdout.splitlines()
            if "runtime/volumes/shared" in line
        ]

    (second,) = cluster.running("app")
    assert mounted() == [second.host, second.host]
    killed = daemon_pid(cluster.lab.host(second.host), "pyswarm-runtime")
    cluster.lab.host(second.host).run("kill", "-KILL", str(killed))
    cluster.until(
        lambda: daemon_pid(cluster.lab.host(second.host), "pyswarm-runtime") != killed, "another runtime daemon"
    )
    assert mounted() == [second.host, second.host]
    cluster.pyswarm("service", "rm", "app")
    cluster.until(lambda: not mounted(), "the volumes to be unmounted")
