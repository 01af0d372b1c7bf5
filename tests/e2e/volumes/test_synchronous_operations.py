"""What an operator does with volumes that have `standby: sync`, while PostgreSQL and SQLite write to them.

The tests share one lab with the fake DRBD, and run in order: the last ones remove nodes, and then the volumes.
"""

from collections.abc import Iterator

import pytest
from lib.applications.postgres import DATA
from lib.volumes.sync_databases import VOLUMES, SyncDatabases
from lib.volumes.sync_lab import SyncCluster, sync_lab
from lib.volumes.volume_lab import cluster_status

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]

WORKERS = {"w1", "w2", "w3"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[SyncCluster]:
    with sync_lab(managers=1, workers=3, can_reboot=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def databases(cluster: SyncCluster) -> SyncDatabases:
    return SyncDatabases(cluster)


def test_a_manager_that_is_the_quorum_takes_no_part(cluster, databases):
    primary, standby = databases.roles()
    assert f"{standby}, in sync" in cluster.pyswarm("volume", "ls", "--cluster")
    assert f"on node {standby} is in sync" in cluster.pyswarm("why", "db")
    assert "lose their quorum" in cluster.refused("volume", "move", "pg", "--to", "m1", on="m1")
    assert databases.node() == primary


def test_the_standby_has_the_image_before_it_is_needed(cluster, databases):
    _, standby = databases.roles()
    cluster.until(lambda: "databases" in cluster.pyswarm("image", "ls", on=standby), "the standby to pull", 120)


def test_a_move_a_drain_and_reboots_copy_only_what_changed(cluster, databases):
    first, second = databases.roles()
    copied_bytes = sum(map(cluster.resynchronized_bytes, WORKERS))
    with databases.writing():
        cluster.pyswarm("volume", "move", "pg", timeout_seconds=120)
        assert databases.roles() == (second, first)
        cluster.pyswarm("node", "update", "--availability", "drain", "--wait", second, timeout_seconds=120)
        databases.wait_for_task_on(first)
        cluster.pyswarm("node", "update", "--availability", "active", second)
        assert databases.roles() == (first, second)
        assert sum(map(cluster.resynchronized_bytes, WORKERS)) == copied_bytes

        cluster.pyswarm("node", "reboot", "--yes", first, second, timeout_seconds=400)
        cluster.lab.refresh()
        databases.wait_for_rows("the reboots")
    assert set(databases.roles()) == {first, second}
    assert sum(map(cluster.resynchronized_bytes, WORKERS)) - copied_bytes < 32 << 20
    databases.check_every_row()


def test_a_move_to_a_third_node_first_makes_that_the_standby(cluster, databases):
    primary, standby = databases.roles()
    (third,) = WORKERS - {primary, standby}
    with databases.writing():
        cluster.pyswarm("volume", "move", "pg", "--to", third, timeout_seconds=240)
        databases.wait_for_rows("the move")
    assert databases.roles() == (third, primary)
    databases.check_every_row()
    cluster.until(lambda: not _device_files(cluster, standby), "the former standby's files to be deleted", 90)


def test_a_volume_grows_and_its_snapshot_is_restored_on_the_other_node(cluster, databases):
    cluster.pyswarm("volume", "update", "--limit-bytes", "1G", "pg")
    size = ("service", "exec", "db", "df", "-k", DATA)
    cluster.until(lambda: " 1048576 " in cluster.pyswarm(*size), "the file system to grow", 60)
    assert "cannot fall below" in cluster.refused("volume", "update", "--limit-bytes", "600M", "pg", on="m1")
    rows = databases.acknowledged()
    cluster.pyswarm("volume", "snapshot", "pg", "before")
    with databases.writing():
        databases.wait_for_state("in sync")
    cluster.pyswarm("volume", "move", "pg", timeout_seconds=120)
    databases.node()

    _restore(databases, "before", rows=rows)

    cluster.pyswarm("volume", "restore", "pg", "before", "--as", "plain", timeout_seconds=120)
    assert not cluster_status(cluster, "plain").sync_state
    cluster.pyswarm("volume", "rm", "plain")  # it would keep its node from being removed


def test_a_backup_is_restored_onto_both_nodes(cluster, databases):
    key_file, target = (str(cluster.lab.directory / name) for name in ("backup.key", "target"))
    cluster.pyswarm("volume", "target", "create", "--key-file", key_file, "offsite", target)
    with databases.writing():
        rows = databases.acknowledged()
        cluster.pyswarm("volume", "backup", "pg", timeout_seconds=240)
        databases.wait_for_rows("the backup")
    (backup_id,) = (
        row.split()[0] for row in cluster.pyswarm("volume", "history", "pg").splitlines() if "offsite" in row
    )

    _restore(databases, backup_id, rows=rows)

    primary, standby = databases.roles()
    cluster.cut_power(primary)
    databases.wait_for_task_on(standby)
    databases.check_every_row()
    cluster.boot(primary)


def test_managers_that_are_restored_from_before_a_move_overwrite_nothing(cluster, databases):
    old, new = databases.roles()
    backup = ("--key-file", str(cluster.lab.directory / "state.key"), str(cluster.lab.directory / "state"))
    cluster.pyswarm("backup", *backup)
    cluster.pyswarm("volume", "move", "pg", timeout_seconds=120)
    with databases.writing():
        assert databases.roles() == (new, old)

    cluster.pyswarm("leave", "--force", on="m1")
    cluster.pyswarm("restore", *backup, on="m1", timeout_seconds=120)
    databases.wait_for_problem("Run `pyswarm volume failover pg`")
    cluster.until(lambda: bool(cluster.pyswarm("volume", "failover", "--yes", "pg")), "both nodes to report")

    assert databases.roles()[0] == new
    databases.check_every_row()
    cluster.until(lambda: len(_device_files(cluster, old, "metadata.img")) <= len(VOLUMES), "the old device to stop")
    cluster.until(lambda: "has yet" not in cluster.pyswarm("volume", "history", "pg"), "its copy to be retained")
    databases.discard_diverged_copies()


def test_a_standby_that_stays_away_is_replaced(cluster, databases):
    primary, standby = databases.roles()
    (third,) = WORKERS - {primary, standby}
    cluster.cut_power(standby)
    databases.wait_for_state("one copy only")
    databases.wait_for_state("in sync", timeout_seconds=480)
    assert databases.roles() == (primary, third)
    cluster.boot(standby)
    cluster.until(lambda: not _device_files(cluster, standby, "metadata.img"), "its copy to be deleted", 90)


def test_a_primary_leaves_only_by_force_and_its_standby_then_takes_over(cluster, databases):
    primary, standby = databases.roles()
    assert "has cluster volumes" in cluster.refused("leave", on=primary)
    with databases.writing():
        cluster.pyswarm("leave", "--force", on=primary)
        databases.wait_for_task_on(standby)
        databases.wait_for_rows("the failover")
    assert "/devices/" not in cluster.lab.host(primary).run("cat", "/proc/mounts").stdout
    cluster.pyswarm("node", "rm", primary)
    databases.roles()
    databases.check_every_row()


def test_the_volumes_are_converted_back_and_again_and_their_removal_frees_the_disks(cluster, databases):
    primary, standby = databases.roles()
    with databases.writing():
        cluster.pyswarm("volume", "update", "-o", "standby=off", "pg")
        databases.wait_for_state("")
        cluster.until(lambda: not _device_files(cluster, standby, "metadata.img"), "the standby to be deleted", 60)
        cluster.pyswarm("volume", "update", "-o", "standby=sync", "pg")
        databases.wait_for_state("in sync")
        databases.wait_for_rows("the conversions")
    databases.check_every_row()

    cluster.pyswarm("service", "rm", "db")
    cluster.until(lambda: not cluster.containers(cluster.lab.host(primary)), "the task to stop", 60)
    cluster.until(lambda: databases.status().state == "ready", "the volume to be unused")
    cluster.pyswarm("volume", "rm", *VOLUMES)
    cluster.until(lambda: not _device_files(cluster, primary) + _device_files(cluster, standby), "the deletion", 60)


def _restore(databases: SyncDatabases, id: str, *, rows: tuple[set[int], set[int]]) -> None:
    databases.restore_and_check(id, rows=rows)
    for database, kept in zip((databases.postgres, databases.sqlite), rows, strict=True):
        database.acknowledged = sorted(kept)


def _device_files(cluster: SyncCluster, host: str, name: str = "data.img") -> list[str]:
    return [path.parent.name for path in cluster.lab.host(host).state.glob(f"var/lib/pyswarm/runtime/devices/*/{name}")]
