"""What lists, `doctor`, `volume history` and `volume failover` say about cluster volumes."""

import pytest
from lib.volumes.backup_samples import CLUSTER_VOLUMES, NOW, TROUBLED_BACKUPS, cluster_report
from msgspec.structs import replace

from pyswarm.cli.doctor.backup_findings import btrfs_findings, pool_findings
from pyswarm.cli.doctor.facts import Pool
from pyswarm.cli.view.node_storage import with_managed_volumes
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.cli.view.volumes.cluster_volumes import cluster_volume_rows, failover_notice, pool_rows, pool_warnings
from pyswarm.cli.view.volumes.managed_volumes import history_rows, select_history_entry
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.rules.storage.pool_space import PoolUsage
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1.volumes_pb2 import PoolStatus

ORDERS, MAIL, PHOTOS = CLUSTER_VOLUMES


def test_the_list_shows_usage_and_what_a_standby_lacks():
    rows = cluster_volume_rows(CLUSTER_VOLUMES, {}, Filters({}), now=NOW)
    assert [(row["Name"], row["Used"], row["Standby"]) for row in rows] == [
        ("mail", "N/A / 50GiB", "OVERDUE, w2, 12m old"),
        ("orders", "12GiB / 50GiB", "w2, 41s old"),
        ("photos", "45GiB / 50GiB", "MISSING"),
    ]


@pytest.mark.parametrize(
    ("key", "value", "count"),
    [("dangling", "true", 0), ("driver", "local", 0), ("label", "team=shop", 3), ("service", "gallery", 1)],
)
def test_filters_apply_and_no_cluster_volume_is_dangling(key: str, value: str, count: int):
    assert len(cluster_volume_rows(CLUSTER_VOLUMES, {}, Filters({key: (value,)}), now=NOW)) == count


def test_a_converted_volume_is_listed_beside_its_old_directory():
    local = {"Name": "mail", "NodeID": "id-w1", "Node": "w1", "Driver": "local", "Status": "unused"}
    rows = with_managed_volumes([local], [MAIL], {}, Filters({}), now=NOW)
    assert [(row["Driver"], row["Status"]) for row in rows] == [("local", "unused"), ("cluster", "unavailable")]


def test_a_failover_states_the_whole_set_the_loss_and_that_the_node_must_be_off():
    notice = failover_notice(MAIL.cluster_info)
    assert "mail, spool to the standby on w2" in notice
    assert "up to 9s before w1 failed will be lost" in notice
    assert "w1 is off" in notice
    assert "is off" not in failover_notice(MAIL.cluster_info, is_node_lost=False)
    outdated = cluster_report("a", "lost", standby_node_name="w2", newer_than_standby="restore it").cluster_info
    assert failover_notice(outdated).startswith("There is newer data than the standby's: restore it.")
    assert "unknown" in failover_notice(cluster_report("a", "lost", standby_node_name="w2").cluster_info)


def test_a_failover_that_cannot_work_names_the_command_that_does():
    for report, command in ((ORDERS, "volume move"), (cluster_report("a", "lost", "lost"), "Fix it.")):
        with pytest.raises(FailedPrecondition) as refusal:
            failover_notice(report.cluster_info)
        assert command in refusal.value.remedy


def test_the_history_has_snapshots_and_in_a_conflict_the_current_copy():
    volume = ORDERS.volume
    assert [(row["Type"], row["Details"]) for row in history_rows(volume, NOW)] == [("snapshot", "monday")]
    assert select_history_entry(volume, "monday") == select_history_entry(volume, "5a9") == volume.cluster.snapshots[0]
    assert select_history_entry(volume, "c0de") is None
    assert select_history_entry(replace(volume, cluster=replace(volume.cluster, conflict="epoch 9")), "c0de")


def test_doctor_mentions_btrfs_only_when_it_is_needed():
    assert not list(pool_findings(Pool(has_btrfs_progs=False)))
    assert [finding.level for finding in pool_findings(Pool(1, has_btrfs_progs=False))] == ["warning"]
    assert not list(btrfs_findings(TROUBLED_BACKUPS, ["w3"]))
    for report, level in ((ORDERS, "note"), (cluster_report("a", "new", services=["db"]), "warning")):
        *_, finding = btrfs_findings(BackupOverview((report,)), ["w3"])
        assert (finding.level, "btrfs-progs" in finding.remedy) == (level, True)


def test_doctor_names_the_package_that_has_drbd_on_ubuntu():
    finding = next(pool_findings(Pool(1, sync_refusal="the running kernel has no DRBD module")))
    assert "linux-modules-extra" in finding.remedy


@pytest.mark.parametrize(("used_bytes", "level"), [(79, "ok"), (80, "warning")])
def test_doctor_warns_of_the_nodes_own_pool_before_it_is_full(used_bytes: int, level: str):
    (finding,) = pool_findings(Pool(1, usage=PoolUsage(100, used_bytes, 100 - used_bytes)))
    assert (finding.level, "80% full" in finding.message) == (level, level == "warning")


def test_the_list_of_pools_shows_their_space_and_names_those_that_it_lacks():
    sizes = {"capacity_bytes": 10 << 30, "used_bytes": 9 << 30, "available_bytes": 1 << 30}
    low = PoolStatus(node_id="id-w1", node_name="w1", is_low=True, **sizes)
    failed = PoolStatus(node_id="id-w10", node_name="w10", is_failed=True)
    rows = pool_rows([failed, low], CLUSTER_VOLUMES)
    assert [(row["Node"], row["Status"], row["Used"], row["Available"], row["Volumes"]) for row in rows] == [
        ("w1", "low", "9GiB (90%)", "1GiB", 3),
        ("w10", "failed", "N/A", "N/A", 0),
    ]
    assert pool_warnings([low], CLUSTER_VOLUMES) == []
    assert "the pools of nodes w1:" in pool_warnings([failed], CLUSTER_VOLUMES)[0]
