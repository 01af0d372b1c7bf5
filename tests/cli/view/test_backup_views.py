"""How `volume ls --nodes` and `doctor` show the state of backups."""

from lib.specs.builders import a_service, a_service_spec
from lib.volumes.backup_samples import NOW, TROUBLED_BACKUPS
from msgspec.structs import replace

from pyswarm.cli.doctor.backup_findings import copy_findings
from pyswarm.cli.view.node_storage import with_managed_volumes
from pyswarm.cli.view.volumes.backup_targets import no_backup_warnings, steps_after_restore
from pyswarm.common.docker_api.filters import Filters
from pyswarm.proto.model.spec import ContainerSpec, Mount, TaskSpec, VolumeSpec
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.volumes import BackupPolicy, ClusterVolume, ManagedVolume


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
    assert (finding.level, finding.message) == ("note", "volume shop_data has a retained copy on w2 (2MB)")
    assert finding.remedy


def test_volumes_without_a_backup_policy_are_named():
    mounts = (
        *(Mount(MountType.VOLUME, name, "/a") for name in ("dir.settings", "saved", "db{{.Task.Slot}}")),
        Mount(MountType.VOLUME, "shipped", "/b", read_only=True),
        Mount(MountType.VOLUME, "labelled", "/c", volume=VolumeSpec(labels={"pyswarm.backup": "nas"})),
        Mount(MountType.VOLUME, "emptied", "/d", volume=VolumeSpec(labels={"pyswarm.backup": ""})),
    )
    spec = replace(a_service_spec(), task_template=TaskSpec(container_spec=ContainerSpec(image="a", mounts=mounts)))
    saved = [ManagedVolume(id=name, name=name, policy=BackupPolicy("nas")) for name in ("saved", "db1")]
    unused = ManagedVolume(id="uploads", name="uploads", cluster=ClusterVolume())
    (warning,) = no_backup_warnings([a_service(spec=spec)], [*saved, unused])
    assert "not backed up: dir.settings, emptied, uploads. " in warning
    assert no_backup_warnings([a_service()], saved) == []


def test_the_last_step_after_a_restore_resumes_backups_and_mentions_changed_addresses():
    last = steps_after_restore(["nas"], ["shop_data"]).partition("\n3. ")[2]
    assert "`pyswarm volume target resume nas`" in last
    assert "DNS" in last
    assert "`pyswarm context update NAME --address HOST`" in last
