"""PostgreSQL and SQLite on volumes with `standby: sync`, through each failure: no acknowledged row is ever lost.

The tests share one lab with the fake DRBD, which tests/vm/test_drbd.py checks against the real one.
"""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from lib.labs.cluster import daemon_pid
from lib.volumes.sync_databases import SyncDatabases
from lib.volumes.sync_lab import SyncCluster, sync_lab
from lib.volumes.volume_lab import cluster_status

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[SyncCluster]:
    with sync_lab(managers=1, workers=2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def databases(cluster: SyncCluster) -> SyncDatabases:
    return SyncDatabases(cluster)


@pytest.mark.parametrize(
    "fault", [pytest.param("power", marks=pytest.mark.journey("synchronous standby")), "network", "worker", "disk"]
)
def test_the_standby_takes_over_and_the_old_primary_catches_up(cluster, databases, fault):
    old, standby = databases.roles()
    copied_bytes = cluster.resynchronized_bytes(old)
    with databases.writing():
        began_at = time.monotonic()
        with _failed(cluster, old, fault):
            databases.wait_for_task_on(standby)
            print(f"{fault}: the task ran on the standby after {time.monotonic() - began_at:.1f} s")
            databases.wait_for_rows("the failover")
            databases.check_every_row()

    assert databases.roles() == (standby, old)
    assert not cluster.containers(cluster.lab.host(old))
    assert cluster.resynchronized_bytes(old) - copied_bytes < 256 << 20
    databases.check_every_row()


@pytest.mark.parametrize("fault", ["power", "disk", "link"])
def test_the_task_keeps_running_when_its_standby_is_lost(cluster, databases, fault):
    primary, standby = databases.roles()
    tasks = cluster.running("db")[0].id
    with databases.writing(), _failed(cluster, standby, fault):
        databases.wait_for_state("one copy only")
        databases.wait_for_rows("the loss of the standby")
        assert "one copy only" in cluster.pyswarm("why", "db")

    assert databases.roles() == (primary, standby)
    assert cluster.running("db")[0].id == tasks
    cluster.pyswarm("volume", "move", "pg", timeout_seconds=120)
    databases.wait_for_task_on(standby)
    databases.check_every_row()


def test_up_fails_until_its_conversion_succeeds(cluster):
    path = cluster.lab.directory / "compose.json"
    web = {"image": cluster.web_image("1"), "volumes": ["data:/data"]}
    web["deploy"] = {"placement": {"constraints": ["node.role==worker"]}}

    def up(options: dict[str, str]) -> tuple[str, ...]:
        volumes = {"data": {"driver": "cluster", "driver_opts": options}}
        path.write_text(json.dumps({"name": "shop", "services": {"web": web}, "volumes": volumes}))
        return "up", "-f", str(path)

    cluster.pyswarm(*up({}))
    for _ in range(2):
        error = cluster.refused(*up({"standby": "sync", "limit-bytes": "900000G"}), on="m1")
        assert "shop_data: it could not be converted" in error
    cluster.pyswarm(*up({"standby": "sync", "limit-bytes": "512M"}))
    assert cluster_status(cluster, "shop_data").sync_state
    cluster.pyswarm("down", "-f", str(path), "--volumes", "--yes")


def test_a_standby_that_is_behind_does_not_take_over(cluster, databases):
    primary, standby = databases.roles()
    with databases.writing():
        cluster.cut_power(standby)
        databases.wait_for_state("one copy only")
        databases.wait_for_rows("the loss of the standby")
    cluster.cut_power(primary)
    cluster.boot(standby)
    cluster.until(lambda: _statuses(cluster) == {primary: "Down", standby: "Ready"}, "only the standby to be up")
    databases.wait_for_problem("may lack writes")
    assert databases.status().state == "unavailable"

    cluster.boot(primary)
    assert databases.roles() == (primary, standby)
    databases.check_every_row()


def test_after_both_lose_power_the_volume_continues_when_both_are_back(cluster, databases):
    hosts = databases.roles()
    with databases.writing():
        cluster.cut_power(*hosts)
    cluster.until(lambda: set(_statuses(cluster).values()) == {"Down"}, "both nodes to be down")
    for host in hosts:
        cluster.boot(host)
    databases.roles()
    databases.check_every_row()


@pytest.mark.parametrize("is_standby_first", [True, False])
def test_after_both_lose_power_one_alone_continues_only_on_request(cluster, databases, is_standby_first):
    last, first = databases.roles()[:: 1 if is_standby_first else -1]
    with databases.writing():
        cluster.cut_power(first, last)
    cluster.until(lambda: set(_statuses(cluster).values()) == {"Down"}, "both nodes to be down")
    cluster.boot(first)
    databases.wait_for_problem("has restarted" if is_standby_first else "waits for its standby")
    assert not cluster.containers(cluster.lab.host(first))

    failover = ("volume", "failover", "--yes", "pg")
    cluster.until(lambda: first in cluster.pyswarm(*failover), "a failover, which needs its disk to be attached")
    databases.check_every_row()
    cluster.boot(last)
    assert databases.roles() == (first, last)
    databases.wait_for_problem("diverged")
    databases.discard_diverged_copies()


def test_without_managers_writes_wait_for_a_lost_standby_and_nothing_else_does(cluster, databases):
    primary, standby = databases.roles()
    host, image = cluster.lab.host(primary), cluster.running("db")[0].image
    (database_task,) = cluster.containers(host)
    other = ("--name", "other", "--constraint", f"node.hostname=={primary}", "--mount")
    cluster.pyswarm(
        "service", "create", *other, "source=other,target=/other,volume-driver=cluster", image, "sleep", "9999"
    )
    (other_task,) = cluster.containers(host).keys() - {database_task}
    with databases.writing():
        with _suspended(cluster, "m1", "pyswarm-manager"):
            databases.wait_for_rows("the loss of the managers")
            _freeze(databases, standby)
            acknowledged = databases.acknowledged()
            host.run(
                "pyswarm", "container", "exec", "-u0", other_task, "dd", "if=/entry.sh", "of=/other/f", "conv=fsync"
            )
            runtime = daemon_pid(host, "pyswarm-runtime")
            host.run("kill", "-KILL", str(runtime))
            cluster.until(lambda: daemon_pid(host, "pyswarm-runtime") != runtime, "the runtime to restart")
            cluster.until(lambda: host.run("pyswarm", "run", "--rm", image, "true").returncode == 0, "a new container")
            assert databases.acknowledged() == acknowledged
        databases.wait_for_rows("the return of the managers")
    assert database_task in cluster.containers(host)

    cluster.pyswarm("service", "rm", "other")
    cluster.boot(standby)
    assert databases.roles() == (primary, standby)
    databases.check_every_row()


def test_without_managers_the_primary_continues_when_its_standby_shuts_down(cluster, databases):
    primary, standby = databases.roles()
    with databases.writing(), _suspended(cluster, "m1", "pyswarm-manager"):
        cluster.shut_down(standby)
        time.sleep(5)  # until a lost standby would have been noticed
        databases.wait_for_rows("the standby's shutdown")
    databases.wait_for_state("one copy only")
    cluster.boot(standby)
    assert databases.roles() == (primary, standby)
    databases.check_every_row()


def test_a_node_with_a_frozen_volume_shuts_down(cluster, databases):
    primary, standby = databases.roles()
    with databases.writing(), _suspended(cluster, "m1", "pyswarm-manager"):
        _freeze(databases, standby)
        cluster.shut_down(primary)
    for host in (primary, standby):
        cluster.boot(host)
    databases.roles()
    databases.check_every_row()


def _freeze(databases: SyncDatabases, standby: str) -> None:
    """Without managers, cut the standby's power, and wait until the databases do not even answer reads."""
    databases.cluster.cut_power(standby)
    databases.cluster.until(lambda: not databases.postgres.is_ready(), "the task to be frozen")


def _statuses(cluster: SyncCluster) -> dict[str, str]:
    return {node["Hostname"]: node["Status"] for node in cluster.nodes() if not node["ManagerStatus"]}


@contextmanager
def _failed(cluster: SyncCluster, host: str, fault: str) -> Iterator[None]:
    if fault == "worker":
        with _suspended(cluster, host, "pyswarm-worker"):
            yield
        return
    begin, end = {
        "power": (cluster.cut_power, cluster.boot),
        "network": (cluster.isolate, cluster.rejoin),
        "disk": (cluster.fail_disk, cluster.repair_disk),
        "link": (cluster.cut_replication, cluster.heal_replication),
    }[fault]
    hosts = ("w1", "w2") if fault == "link" else (host,)
    begin(*hosts)
    try:
        yield
    finally:
        end(*hosts)


@contextmanager
def _suspended(cluster: SyncCluster, name: str, daemon: str) -> Iterator[None]:
    """Stop a daemon and its parent pyswarmd, which would resume or replace it."""
    host = cluster.lab.host(name)
    pid = str(daemon_pid(host, daemon))
    supervisor = host.run("ps", "-o", "ppid=", "-p", pid).stdout.strip()
    host.run("kill", "-STOP", supervisor, pid)
    try:
        yield
    finally:
        host.run("kill", "-CONT", supervisor, pid)
