"""Which volumes a backup covers, when it lets others expire, and which target later requests use."""

import pytest
from lib.specs.builders import a_cluster, a_node
from lib.worlds.pool_world import PoolWorld, database
from msgspec.structs import replace

from pyswarm.manager.api.explain.events import BACKUPS_MAX, user_events
from pyswarm.manager.features.backups.targets import remove_target
from pyswarm.manager.features.volumes import requests
from pyswarm.manager.features.volumes.jobs import jobs_on
from pyswarm.manager.features.volumes.restore.request import restore
from pyswarm.manager.features.volumes.results import apply_result
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.volumes import Backup, BackupStatus, BackupTarget, ManagedVolume, OperationPhase
from pyswarm.proto.v1 import volumes_pb2
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob, VolumeJobResult

pytestmark = pytest.mark.long


@pytest.fixture
def world() -> PoolWorld:
    """The volumes pg and wal have one scheduled backup in `offsite`."""
    world = PoolWorld()
    assert world.snapshot.cluster is not None
    world.apply(
        [
            Update(replace(world.snapshot.cluster, format=FORMAT)),
            Create(BackupTarget("second", url="/second", key="11" * 32)),
        ]
    )
    world.create(database("pg", "wal", backup="offsite", backup_keep="daily=2"))
    world.until(lambda: world.running("db") and world.volume().backups)
    world.steps()
    return world


def backup_jobs(world: PoolWorld) -> list[VolumeJob]:
    return [job for job in jobs_on(world.snapshot, world.volume().node_id) if job.action == VolumeJob.BACKUP]


def report_backup(world: PoolWorld, backups: list[volumes_pb2.Backup], **fields: bool) -> None:
    world.start(requests.back_up, target="", is_live=False)
    (job,) = backup_jobs(world)
    result = VolumeJobResult(job_id=job.id)
    for volume in job.volumes:
        result.volumes.add(name=volume.name, backup_id=backups[-1].id, backups=backups, **fields)
    world.apply(apply_result(world.snapshot, world.volume().node_id, result, now=world.now).changes)


def test_a_manual_backup_lets_nothing_expire(world: PoolWorld) -> None:
    world.start(requests.back_up, target="", is_live=False)
    (job,) = backup_jobs(world)
    assert "daily" not in str(job)


def test_a_backup_to_another_target_covers_the_whole_set(world: PoolWorld) -> None:
    operation = world.perform(requests.back_up, target="second", is_live=False)
    assert [each.name for each in operation.volumes] == ["pg", "wal"]
    assert world.perform(restore).target == "second"


def test_a_backup_to_another_target_does_not_hide_that_the_scheduled_ones_fail(world: PoolWorld) -> None:
    failed = BackupStatus(world.now, world.volume().status.succeeded_at, "access denied")
    world.apply([Update(replace(world.volume(), status=failed))])
    world.perform(requests.back_up, target="second", is_live=False)
    assert world.volume().status == failed


def test_after_a_target_is_removed_the_remaining_one_is_used(world: PoolWorld) -> None:
    world.perform(requests.back_up, target="second", is_live=False)
    *earlier, latest = world.volume().backups
    world.apply([Update(replace(world.volume(), backups=(*earlier, replace(latest, id="5ec0"))))])
    world.apply(remove_target(world.snapshot, "second").changes)
    for request in (requests.verify, restore):
        operation = world.perform(request)
        assert (operation.phase, operation.target) == (OperationPhase.SUCCEEDED, "offsite")
    with pytest.raises(FailedPrecondition, match="second, which was removed"):
        world.start(restore, id="5ec0")
    for name in ("pg", "wal"):
        world.apply(requests.set_policy(world.snapshot, world.volume(name), {"target": ""}, now=world.now).changes)
    assert world.perform(requests.back_up, target="", is_live=False).target == "offsite"


def test_the_latest_backups_of_a_set_are_compared_within_one_target(world: PoolWorld) -> None:
    """Earlier releases could leave one volume alone with a backup in another target."""
    wal = world.volume("wal")
    alone = Backup("alone", "second", world.now, operation_id="other")
    world.apply([Update(replace(wal, backups=(*wal.backups, alone)))])
    assert world.perform(restore).phase is OperationPhase.SUCCEEDED


def test_frequent_backups_push_neither_old_nor_protected_ones_out_of_the_record(world: PoolWorld) -> None:
    listed = [volumes_pb2.Backup(id=f"b{at}", created_at=at, is_protected=at == 300) for at in range(1, 1000)]
    report_backup(world, listed, reports_protection=True)
    ids = [each.id for each in world.volume().backups]
    assert len(ids) == BACKUPS_MAX
    assert {"b1", "b300", "b999"} <= set(ids)


def test_the_listing_of_an_older_agent_leaves_a_backup_protected(world: PoolWorld) -> None:
    report_backup(world, [volumes_pb2.Backup(id="b1", is_protected=True)], reports_protection=True)
    report_backup(world, [volumes_pb2.Backup(id="b1"), volumes_pb2.Backup(id="b2")])
    assert world.volume().backups[0].is_protected
    report_backup(world, [volumes_pb2.Backup(id="b1"), volumes_pb2.Backup(id="b3")], reports_protection=True)
    assert not world.volume().backups[0].is_protected


def test_each_deleted_backup_is_named_in_an_event() -> None:
    old = ManagedVolume("v1", name="pg", backups=(Backup("b1", "nas", 86_400.0), Backup("b2", "nas")))
    new = replace(old, backups=old.backups[1:])
    (event,) = user_events([Event("update", "volume", new, old)], Snapshot.of(a_cluster(), a_node("n1")))
    assert event.action == "backup-expired"
    assert event.attributes.items() >= {"backup": "b1", "target": "nas", "created": "1970-01-02T00:00:00Z"}.items()
