"""Under default settings, a drain, a partition and a restart of the cluster cost a service none of its data."""

import tempfile
import threading
from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, project_lab
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab.machine import LabHost

pytestmark = pytest.mark.thorough

WRITER = ("sh", "-c", "echo start >> /data/starts; trap 'exit 0' TERM; httpd -f -p 80 -h /data & wait")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with project_lab(workers=2) as cluster:
        yield cluster


@pytest.fixture
def folder(cluster: Cluster) -> Iterator[str]:
    """A folder that all lab hosts share, as they would one on a file server."""
    with tempfile.TemporaryDirectory(dir="/var/tmp", prefix="folder-") as path:
        yield path
        cluster.recover()
        cluster.pyswarm("service", "rm", "db")
        cluster.until(lambda: not any(map(cluster.containers, cluster.up())), "the containers to be gone")


def create_writer(cluster: Cluster, folder: str) -> tuple[str, str]:
    """Return the worker on which it runs, and the other one."""
    options = ("--name=db", "--constraint=node.role==worker", f"--mount=type=bind,source={folder},target=/data")
    cluster.pyswarm("service", "create", *options, BUSYBOX, *WRITER)
    (home,) = hosts_of(cluster, "db")
    return home, "w1" if home == "w2" else "w2"


def hosts_of(cluster: Cluster, service: str) -> list[str]:
    return sorted(replica.host for replica in cluster.running(service))


def starts_on(cluster: Cluster, host: str, folder: str) -> int:
    return cluster.lab.host(host).run("cat", f"{folder}/starts", check=False).stdout.count("start")


def test_a_drain_does_not_start_a_service_on_another_nodes_empty_folder(cluster: Cluster, folder: str):
    workers = [cluster.lab.host(name) for name in ("w1", "w2")]
    for host in workers:
        host.run("mount", "-t", "tmpfs", "disk", folder)
    home, other = create_writer(cluster, folder)

    cluster.pyswarm("node", "update", "--availability=drain", home)
    cluster.until(lambda: f"mount it on {other}" in cluster.pyswarm("why", "db"), "the task has tried the other node")
    assert starts_on(cluster, other, folder) == 0

    cluster.pyswarm("node", "update", "--availability=active", home)
    cluster.until(lambda: starts_on(cluster, home, folder) == 2, "the task has returned to its folder")
    for host in workers:
        host.run("umount", "--lazy", folder)


def test_a_partition_starts_a_second_writer_only_with_the_failover_key(cluster: Cluster, folder: str):
    home, other = create_writer(cluster, folder)
    assert "--failover always db" in cluster.pyswarm("why", "--without", home)

    cluster.lab.host(home).partition()
    waits = f"may still write it on node {home}"
    cluster.until(lambda: waits in cluster.pyswarm("why", "db"), "the replacement waits for the old task")
    assert starts_on(cluster, other, folder) == 1

    cluster.pyswarm("service", "update", "--detach", "--failover=always", "db")
    cluster.until(lambda: starts_on(cluster, other, folder) == 2, "the replacement has started")


def shut_down_in_turn(monkeypatch: pytest.MonkeyPatch, *names: str) -> None:
    """Let each host begin its shutdown only when those before it are off, as may happen on a busy machine."""
    shut_down, are_off = LabHost.shut_down, {name: threading.Event() for name in names}

    def in_turn(host: LabHost) -> None:
        try:
            assert all(are_off[name].wait(TIMEOUT_SECONDS) for name in names[: names.index(host.name)])
            shut_down(host)
        finally:
            are_off[host.name].set()

    monkeypatch.setattr(LabHost, "shut_down", in_turn)


def test_replicas_return_to_their_files_although_their_nodes_stop_and_boot_in_turn(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
):
    lab, command = cluster.lab, "echo start >> /starts; trap 'exit 0' TERM; httpd -f -p 80 & wait"
    service = f'{{image: "{BUSYBOX}", command: [sh, -c, "{command}"], deploy: {{replicas: 3, persistent: true}}}}'
    lab.host("m1").run("sh", "-c", 'echo "$0" | pyswarm stack deploy -c - shop', f"services: {{app: {service}}}")
    cluster.until(lambda: hosts_of(cluster, "shop_app") == ["m1", "w1", "w2"], "each node has a replica")

    shut_down_in_turn(monkeypatch, "w1", "w2", "m1")
    lab.stop(pytest.fail)
    lab.start_network()
    lab.boot("m1")
    cluster.until(
        lambda: "m1" in hosts_of(cluster, "shop_app") and bool(cluster.containers(lab.host("m1"))), "m1 is back"
    )
    cluster.recover()

    cluster.until(lambda: sum(len(cluster.containers(host)) for host in cluster.up()) == 3, "the replicas run again")
    cluster.until(lambda: len(hosts_of(cluster, "shop_app")) == 3, "the managers know that")
    assert hosts_of(cluster, "shop_app") == ["m1", "w1", "w2"], cluster.pyswarm(
        "service", "ps", "--no-trunc", "shop_app"
    )
    for slot in (1, 2, 3):
        assert cluster.pyswarm("service", "exec", f"shop_app.{slot}", "cat", "/starts") == "start\n" * 2
    cluster.pyswarm("stack", "rm", "shop")
