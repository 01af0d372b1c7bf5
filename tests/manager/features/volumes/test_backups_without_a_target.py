"""Settings under which no backup would ever be made are refused, or reported if an earlier release stored them."""

from typing import Any

import pytest
from lib.specs.builders import a_cluster, a_service
from lib.worlds.pool_world import PoolWorld, database, mounting
from msgspec.structs import replace

from pyswarm.cli.doctor.backup_findings import target_findings
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.manager.core.operations.services import changed_service
from pyswarm.manager.core.volumes.cluster_state import with_cluster
from pyswarm.manager.features.alerts.predicates.volumes import volume_alerts
from pyswarm.manager.features.backups.targets import new_target, remove_target
from pyswarm.manager.features.volumes import requests
from pyswarm.manager.features.volumes.cluster import requests as cluster_requests
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.spec import Mount, ServiceSpec, VolumeSpec
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume

CLUSTER = a_cluster()
NIGHTLY = "0 2 * * *"


def labelled(target: str) -> ServiceSpec:
    labels = {"pyswarm.backup": target, "pyswarm.backup-schedule": NIGHTLY}
    return mounting(Mount(MountType.VOLUME, "data", "/data", volume=VolumeSpec(labels=labels)))


def running(**options: str) -> PoolWorld:
    world = PoolWorld()
    world.create(database("pg", **options))
    world.until(lambda: world.running("db"))
    return world


@pytest.mark.parametrize("name", ["off", "OFF"])
def test_a_target_cannot_be_named_off(name: str) -> None:
    with pytest.raises(InvalidArgument, match="turns backups off"):
        new_target(Snapshot.of(CLUSTER), name=name, url="/backups", credentials_secret="", key="")


def test_doctor_names_a_stored_target_off() -> None:
    (finding,) = target_findings(BackupOverview(targets=(BackupTarget("off"), BackupTarget("offsite"))))
    assert finding.level == "warning"
    assert not list(target_findings(BackupOverview(targets=(BackupTarget("offsite"),))))


@pytest.mark.parametrize("fields", [{"schedule": NIGHTLY}, {"keep": "daily=3"}, {"is_live": True}])
def test_turning_backups_off_takes_no_other_setting(fields: dict[str, Any]) -> None:
    volume = ManagedVolume("v", name="data", node_id="n1")
    with pytest.raises(InvalidArgument, match="turned off and configured"):
        requests.set_policy(Snapshot.of(CLUSTER), volume, {"target": "", **fields}, now=1)


def test_a_label_with_a_schedule_needs_a_target_unless_it_was_stored_so() -> None:
    plain, stored = (replace(a_service(), spec=spec) for spec in (mounting(), labelled("")))
    with pytest.raises(FailedPrecondition, match="no target in"):
        changed_service(Snapshot.of(CLUSTER, plain), plain, stored.spec, rollback=False)
    assert changed_service(
        Snapshot.of(CLUSTER, stored), stored, replace(stored.spec, labels={"a": "b"}), rollback=False
    )


def test_a_target_that_a_label_names_cannot_be_removed_before_its_volume_exists() -> None:
    service = replace(a_service(), spec=labelled("offsite"))
    with pytest.raises(FailedPrecondition, match="in use by a volume of service"):
        remove_target(Snapshot.of(CLUSTER, BackupTarget("offsite"), service), "offsite")


def test_a_cluster_volume_cannot_get_a_schedule_without_a_target_or_lose_that_target() -> None:
    with pytest.raises(InvalidArgument, match="no backup target"):
        running(backup_schedule=NIGHTLY)
    world = running()
    with pytest.raises(InvalidArgument, match="no backup target"):
        requests.set_policy(world.snapshot, world.volume(), {"keep": "daily=3"}, now=world.now)
    world = running(backup="offsite", backup_schedule=NIGHTLY)
    with pytest.raises(InvalidArgument, match="no backup target"):
        cluster_requests.update(world.snapshot, world.volume(), {"backup": ""}, now=world.now)
    assert cluster_requests.update(world.snapshot, world.volume(), {"backup": "off"}, now=world.now).changes


def test_a_stored_schedule_without_a_target_raises_an_alert_and_blocks_no_other_change() -> None:
    world = running()
    world.apply([Update(with_cluster(world.volume(), options={"backup-schedule": NIGHTLY}))])
    alerts = [item for item in volume_alerts(world.snapshot, world.reports, now=world.now) if isinstance(item, Alert)]
    assert [(alert.rule, "no backup target" in alert.cause) for alert in alerts] == [
        ("PyswarmVolumeBackupFailed", True)
    ]
    assert cluster_requests.update(world.snapshot, world.volume(), {"limit-bytes": "1G"}, now=world.now).changes
