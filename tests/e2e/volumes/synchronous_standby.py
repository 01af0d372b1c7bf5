"""PostgreSQL and SQLite on volumes with `standby: sync`, through the fake DRBD: no acknowledged row is ever lost.

The tests share one lab, and each leaves the volumes in sync. The fake is checked against DRBD by tests/vm/test_drbd.py.
"""

import time
from collections.abc import Iterator

import pytest
from lib.cluster import daemon_pid
from lib.postgres import DATA
from lib.sync_lab import SyncCluster, sync_lab
from lib.volume_lab import Databases, cluster_status

pytestmark = pytest.mark.timeout(600)

VOLUMES = ("pg", "lite")
WORKERS = {"w1", "w2"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SyncCluster]:
    with sync_lab(tmp_path_factory.mktemp("y"), managers=1, workers=2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def databases(cluster: SyncCluster) -> Databases:
    databases = Databases(cluster, "m1", driver="cluster", volume_options=("standby=sync", "limit-bytes=512M"))
    with databases.writing():
        wait_for_state(cluster, "in sync")
    cluster.pyswarm("volume", "snapshot", "pg")  # which syncs: the image runs `initdb --no-sync`
    return databases


def wait_for_state(cluster: SyncCluster, state: str) -> None:
    def is_reached() -> bool:
        statuses = [cluster_status(cluster, name) for name in VOLUMES]
        return all((status.sync_state, status.state) == (state, "in use") for status in statuses)

    cluster.until(is_reached, f"the volumes to be {state or 'in the pool'}", 120)


def roles(databases: Databases) -> tuple[str, str]:
    primary = databases.node()
    return primary, (WORKERS - {primary}).pop()


def wait_for_task_on(cluster: SyncCluster, host: str) -> None:
    cluster.until(lambda: [task.host for task in cluster.running("db")] == [host], f"the task to run on {host}", 90)


def device_files(cluster: SyncCluster, host: str) -> list[str]:
    return [
        path.parent.name for path in cluster.lab.host(host).state.glob("var/lib/pyswarm/runtime/devices/*/data.img")
    ]


def test_a_manager_that_is_the_quorum_takes_no_part_and_a_device_cannot_shrink(cluster, databases):
    primary, standby = roles(databases)
    assert f"{standby}, in sync" in cluster.pyswarm("volume", "ls", "--cluster")
    assert f"on node {standby} is in sync" in cluster.pyswarm("why", "db")
    assert "lose their quorum" in cluster.refused("volume", "move", "pg", "--to", "m1", on="m1")
    assert "limit-bytes" in cluster.refused("volume", "update", "--limit-bytes", "0", "pg", on="m1")
    assert databases.node() == primary


@pytest.mark.parametrize("fault", ["power", "network", "worker", "disk"])
def test_the_standby_takes_over_and_the_old_primary_catches_up(cluster, databases, fault):
    old, standby = roles(databases)
    copied_bytes = cluster.resynchronized_bytes(old)
    with databases.writing():
        began_at = time.monotonic()
        if fault == "power":
            cluster.cut_power(old)
        elif fault == "network":
            cluster.isolate(old)
        elif fault == "worker":
            worker = str(daemon_pid(cluster.lab.host(old), "pyswarm-worker"))
            supervisor = cluster.lab.host(old).run("ps", "-o", "ppid=", "-p", worker).stdout.strip()
            cluster.lab.host(old).run("kill", "-STOP", supervisor, worker)
        else:
            cluster.fail_disk(old)
        wait_for_task_on(cluster, standby)
        print(f"{fault}: the task ran on the standby after {time.monotonic() - began_at:.1f} s")
        databases.wait_for_rows("the failover")
    databases.check(databases.acknowledged())

    if fault == "worker":
        cluster.lab.host(old).run("kill", "-CONT", supervisor, worker)
    else:
        {"power": cluster.boot, "network": cluster.rejoin, "disk": cluster.repair_disk}[fault](old)
    wait_for_state(cluster, "in sync")
    assert not cluster.containers(cluster.lab.host(old))
    assert cluster.resynchronized_bytes(old) - copied_bytes < 256 << 20
    assert databases.node() == standby


def test_writes_continue_without_the_standby_which_then_does_not_take_over(cluster, databases):
    primary, standby = roles(databases)
    with databases.writing():
        cluster.cut_power(standby)
        wait_for_state(cluster, "one copy only")
        databases.wait_for_rows("the loss of the standby")
    cluster.cut_power(primary)
    cluster.boot(standby)
    cluster.until(lambda: "may lack writes" in str(cluster_status(cluster, "pg").problems), "the reason", 60)
    assert cluster_status(cluster, "pg").state == "unavailable"

    cluster.boot(primary)
    wait_for_state(cluster, "in sync")
    databases.check(databases.acknowledged())
    assert databases.node() == primary


def test_after_both_lose_power_the_standby_takes_over_only_on_request(cluster, databases):
    primary, standby = roles(databases)
    with databases.writing():
        cluster.cut_power(primary, standby)
    cluster.boot(standby)
    cluster.until(lambda: "has restarted" in str(cluster_status(cluster, "pg").problems), "the reason", 60)

    assert "was in sync" in cluster.lab.host("m1").run("sh", "-c", "pyswarm volume failover --yes pg 2>&1").stdout
    databases.check(databases.acknowledged())
    cluster.boot(primary)
    wait_for_state(cluster, "in sync")
    for name in VOLUMES:  # the standby had restarted, so the old primary's data was kept
        (problem,) = (each for each in cluster_status(cluster, name).problems if each.kind == "diverged")
        cluster.pyswarm("volume", "discard", name, problem.message.split()[1])


def test_a_move_and_a_drain_copy_nothing(cluster, databases):
    first, second = roles(databases)
    copied_bytes = sum(map(cluster.resynchronized_bytes, WORKERS))
    with databases.writing():
        cluster.pyswarm("volume", "move", "pg", timeout_seconds=120)
        wait_for_task_on(cluster, second)
        wait_for_state(cluster, "in sync")
        cluster.pyswarm("node", "update", "--availability", "drain", "--wait", second, timeout_seconds=120)
        wait_for_task_on(cluster, first)
        databases.wait_for_rows("the drain")
    cluster.pyswarm("node", "update", "--availability", "active", second)
    databases.check(databases.acknowledged())
    assert sum(map(cluster.resynchronized_bytes, WORKERS)) - copied_bytes < 16 << 20


def test_a_volume_grows_and_its_snapshot_is_restored_on_the_other_node(cluster, databases):
    cluster.pyswarm("volume", "update", "--limit-bytes", "1G", "pg")
    size = ("service", "exec", "db", "df", "-k", DATA)
    cluster.until(lambda: " 1048576 " in cluster.pyswarm(*size), "the file system to grow", 60)
    assert "cannot fall below" in cluster.refused("volume", "update", "--limit-bytes", "600M", "pg", on="m1")
    rows = databases.acknowledged()
    cluster.pyswarm("volume", "snapshot", "pg", "before")
    with databases.writing():
        wait_for_state(cluster, "in sync")
    cluster.pyswarm("volume", "move", "pg", timeout_seconds=120)
    databases.node()

    databases.restore_and_check("before", rows=rows)

    for database, kept in zip((databases.postgres, databases.sqlite), rows, strict=True):
        database.acknowledged = sorted(kept)
    cluster.pyswarm("volume", "restore", "pg", "before", "--as", "plain", timeout_seconds=120)
    assert not cluster_status(cluster, "plain").sync_state
    wait_for_state(cluster, "in sync")


def test_the_volumes_are_converted_back_and_again_and_their_removal_frees_the_disks(cluster, databases):
    primary, standby = roles(databases)
    with databases.writing():
        cluster.pyswarm("volume", "update", "-o", "standby=off", "pg")
        wait_for_state(cluster, "")
        cluster.until(lambda: not device_files(cluster, standby), "the standby's files to be deleted", 60)
        cluster.pyswarm("volume", "update", "-o", "standby=sync", "pg")
        wait_for_state(cluster, "in sync")
        databases.wait_for_rows("the conversions")
    databases.check(databases.acknowledged())
    assert "snapshot before of the previous copy" in cluster.pyswarm("volume", "history", "pg")

    cluster.pyswarm("service", "rm", "db")
    cluster.until(lambda: not cluster.containers(cluster.lab.host(primary)), "the task to stop", 60)
    cluster.until(lambda: cluster_status(cluster, "pg").state == "ready", "the volume to be unused")
    cluster.pyswarm("volume", "rm", *VOLUMES)
    cluster.until(lambda: not any(device_files(cluster, host) for host in WORKERS), "the files to be deleted", 60)
