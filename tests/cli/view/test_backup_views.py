"""How `volume ls --nodes` and `doctor` show the state of backups."""

from lib.backup_samples import NOW, TROUBLED_BACKUPS

from pyswarm.cli.doctor.backup_findings import backup_findings
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.cli.view.volumes.node_storage import with_managed_volumes
from pyswarm.common.docker_api.filters import Filters


def listed(node_names: dict[str, str], **filters: tuple[str, ...]) -> list[tuple[str, ...]]:
    rows = [
        {"Name": name, "Node": node, "NodeID": f"id-{node}", "Status": "in use", "Backup": ""}
        for name, node in (("shop_data", "w1"), ("shop_data", "w2"), ("wiki_files", "w1"))
    ]
    merged = with_managed_volumes(rows, TROUBLED_BACKUPS.volumes, node_names, Filters(filters), now=NOW)
    return [(row["Name"], row["Node"], row["Status"], row["Backup"]) for row in merged]


def test_rows_have_their_own_nodes_backups_and_lost_volumes_stay_listed():
    assert listed({}) == [
        ("scratch", "w3", "node removed", ""),
        ("shop_data", "w1", "in use", "9 hours ago"),
        ("shop_data", "w2", "in use", ""),
        ("wiki_files", "w1", "in use", "FAILED, none yet"),
    ]
    assert listed({"id-w3": "w3"})[0] == ("scratch", "w3", "node down", "")
    assert listed({}, name=("^shop",))[0][0] == listed({}, dangling=("true",))[0][0] == "shop_data"


def test_doctor_warns_once_of_each_problem_and_notes_retained_copies():
    findings = list(backup_findings(TROUBLED_BACKUPS, now=NOW))
    assert [(each.level, each.message) for each in findings] == [
        ("warning", "backup target offsite: failed"),
        ("warning", "backup target nas: paused"),
        ("warning", "volume wiki_files on w1: backup failed"),
        ("warning", "volume wiki_db on w1: backup overdue"),
        ("warning", "volume scratch on w3: lost"),
        ("note", "volume shop_data has a retained copy on w2 (2MB)"),
    ]
    assert all(each.remedy for each in findings)
    assert list(backup_findings(BackupOverview(), now=NOW)) == []
