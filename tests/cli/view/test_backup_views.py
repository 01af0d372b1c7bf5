"""How `volume ls --nodes` and `doctor` show the state of backups."""

from lib.volumes.backup_samples import NOW, TROUBLED_BACKUPS

from pyswarm.cli.doctor.backup_findings import copy_findings
from pyswarm.cli.view.node_storage import with_managed_volumes
from pyswarm.cli.view.volumes.backup_targets import steps_after_restore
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


def test_doctor_notes_retained_copies():
    (finding,) = copy_findings(TROUBLED_BACKUPS, now=NOW)
    assert (finding.level, finding.message) == ("note", "volume shop_data has a saved copy on w2 (2MB)")
    assert finding.remedy


def test_the_last_step_after_a_restore_resumes_backups_and_mentions_changed_addresses():
    last = steps_after_restore(["nas"], ["shop_data"]).partition("\n3. ")[2]
    assert "`pyswarm volume target resume nas`" in last
    assert "DNS" in last
    assert "`pyswarm context update NAME --address HOST`" in last
