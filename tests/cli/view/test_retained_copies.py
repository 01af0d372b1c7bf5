"""Retained copies are reported once they are old, and nothing advises deleting one that may be the last."""

import pytest
from lib.volumes.backup_samples import NOW, SHOP_DATA, cluster_report
from msgspec.structs import replace

from pyswarm.cli.doctor.backup_findings import copy_findings
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport
from pyswarm.cli.view.volumes.retained_copies import copy_totals, old_copy_warnings
from pyswarm.common.docker_api.cluster_volume_json import cluster_volume_json
from pyswarm.proto.model.volumes import CopyState, VolumeCopy

DAY = 86_400
(COPY,) = SHOP_DATA.copies
OLD = replace(COPY, created_at=NOW - 8 * DAY)
LOCAL = VolumeReport(SHOP_DATA)


def having(report: VolumeReport, *copies: VolumeCopy) -> VolumeReport:
    return replace(report, volume=replace(report.volume, copies=copies))


def levels_and_remedies(report: VolumeReport) -> list[tuple[str, str]]:
    findings = copy_findings(BackupOverview((report,)), now=NOW)
    return [(finding.level, finding.remedy) for finding in findings if finding.check == "copies"]


@pytest.mark.parametrize("report", [LOCAL, cluster_report("pg", "in use")])
def test_a_copy_is_a_note_at_first_and_a_warning_after_a_week(report: VolumeReport):
    assert [level for level, _ in levels_and_remedies(having(report, COPY))] == ["note"]
    assert old_copy_warnings([having(report, COPY)], now=NOW) == []
    assert [level for level, _ in levels_and_remedies(having(report, COPY, OLD))] == ["warning"]
    (warning,) = old_copy_warnings([having(report, COPY, OLD)], now=NOW)
    assert "2 saved copies on w2 (4MB), the oldest from 8 days ago" in warning
    assert warning.index("volume history") < warning.index("volume discard")


@pytest.mark.parametrize(
    "report",
    [
        replace(LOCAL, is_node_lost=True),
        *(cluster_report("pg", state) for state in ("unavailable", "lost", "conflict")),
    ],
)
def test_the_copy_of_a_volume_that_is_unusable_is_to_be_kept(report: VolumeReport):
    ((level, remedy),) = levels_and_remedies(having(report, OLD))
    assert (level, "discard" in remedy, "may be the newest" in remedy) == ("note", False, True)
    assert old_copy_warnings([having(report, OLD)], now=NOW) == []
    assert copy_totals([having(report, OLD)])["id-w2"].reclaimable_bytes == 0


def test_a_copy_that_expires_is_reported_only_if_it_has_outlived_its_time():
    report = cluster_report("pg", "in use")
    assert levels_and_remedies(having(report, replace(COPY, expires_at=NOW + 60))) == []
    stuck = replace(OLD, state=CopyState.RETIRING, expires_at=NOW - 7 * DAY)
    assert [level for level, _ in levels_and_remedies(having(report, stuck))] == ["warning"]


def test_disk_usage_counts_the_copies_of_each_node_and_only_those_of_moves_as_reclaimable():
    copies = (replace(COPY, expires_at=NOW + 60), replace(COPY, is_diverged=True), replace(COPY, node_id="id-w3"))
    totals = copy_totals([having(cluster_report("pg", "in use"), *copies), LOCAL])
    assert {id: each[1:] for id, each in totals.items()} == {
        "id-w2": (3, 0, 6_000_000, 2_000_000),
        "id-w3": (1, 0, 2_000_000, 0),
    }


def test_inspect_lists_the_copies_of_a_cluster_volume():
    (copy,) = cluster_volume_json(having(cluster_report("pg", "ready"), COPY).cluster_info)["Status"]["RetainedCopies"]
    assert (copy["ID"], copy["Node"], copy["SizeBytes"], copy["ExpiresAt"]) == (COPY.id, "w2", 2_000_000, None)
