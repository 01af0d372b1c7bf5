"""Restoring a removed volume from its repository, and when a backup can be protected."""

from contextlib import nullcontext

import pytest
from lib.worlds.pool_world import PoolWorld, database

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.features.backups.rights import check_may_read_backup, check_may_read_files, is_visible
from pyswarm.manager.features.backups.target_contents import (
    RestoreDestination,
    TargetVolume,
    check_protectable,
    restore_from_target,
    snapshot_path,
)
from pyswarm.manager.features.volumes import requests
from pyswarm.manager.features.volumes.cluster.requests import create, remove
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, PermissionDenied
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import ManagedVolume, OperationPhase, VolumeOperation, VolumeOwner
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob

PG = RestoreDestination("pg", is_cluster=True)


class RemovedWorld(PoolWorld):
    """The cluster volume pg had the row 7 and a backup, and was removed."""

    def __init__(self) -> None:
        super().__init__()
        self.create(database("pg"))
        self.until(lambda: self.running("db"))
        self.data().append(7)
        self.backup_id = self.perform(requests.back_up, target="", is_live=False).volumes[0].backup_id
        self.removed = TargetVolume("pg", self.volume().id)
        self.apply(remove_service(self.snapshot, self.service("db").id).changes)
        self.steps()
        self.apply(remove(self.snapshot, self.volume()).changes)
        self.until(lambda: not self.snapshot.count("volume"))

    def restore(self, destination: RestoreDestination) -> VolumeOperation:
        plan = restore_from_target(
            self.snapshot, "offsite", self.removed, self.backup_id, destination, now=self.now, new_id=self.new_id
        )
        self.apply(plan.changes)
        operation = plan.written(VolumeOperation, 0)
        assert operation is not None
        self.until(lambda: self.operation(operation.id).is_finished)
        self.steps()
        return self.operation(operation.id)


def test_a_removed_cluster_volume_is_restored_by_name_and_a_new_service_finds_it() -> None:
    world = RemovedWorld()
    assert world.restore(PG).phase is OperationPhase.SUCCEEDED
    world.create(database("pg"))
    world.until(lambda: world.running("db"))
    assert (world.data(), world.volume().backups) == ([7], ())


def test_a_failed_restore_leaves_no_empty_volume() -> None:
    world = RemovedWorld()
    world.failing.add(VolumeJob.FETCH)
    assert world.restore(PG).phase is OperationPhase.FAILED
    assert not world.snapshot.count("volume")


def test_a_volume_that_was_created_again_is_replaced_only_on_request_and_its_data_is_kept() -> None:
    world = RemovedWorld()
    world.create(database("pg"))
    world.until(lambda: world.running("db"))
    world.data().append(8)
    with pytest.raises(AlreadyExists, match="--replace"):
        world.restore(PG)
    world.failing.add(VolumeJob.FETCH)
    world.restore(PG._replace(may_replace=True))
    assert world.data() == [8]
    world.failing.clear()
    world.restore(PG._replace(may_replace=True))
    (copy,) = world.volume().copies
    assert (world.data(), world.on(copy.node_id).copies[copy.id], world.volume().backups) == ([7], [8], ())


def test_a_volume_that_was_created_with_options_but_has_no_data_yet_is_filled() -> None:
    world = RemovedWorld()
    options = {"limit-bytes": "1G"}
    world.apply(create(world.snapshot, "pg", options=options, labels={}, now=world.now, new_id=world.new_id).changes)
    world.restore(PG._replace(may_replace=True))
    assert (world.data(), world.cluster.options) == ([7], options)


def test_one_volume_of_a_running_set_is_not_replaced() -> None:
    world = RemovedWorld()
    world.create(database("pg", "wal"))
    world.until(lambda: world.running("db"))
    with pytest.raises(FailedPrecondition, match="with wal"):
        world.restore(PG._replace(may_replace=True))


def test_protection_waits_for_a_running_backup() -> None:
    world = PoolWorld()
    world.create(database("pg"))
    world.until(lambda: world.running("db"))
    volumes = [TargetVolume("pg", world.volume().id)]
    check_protectable(world.snapshot, "offsite", volumes)
    world.start(requests.back_up, target="", is_live=False)
    with pytest.raises(FailedPrecondition, match="a backup of volume pg is in progress"):
        check_protectable(world.snapshot, "offsite", volumes)


@pytest.mark.parametrize("path", ["..", "a/../../volume.json", "a\0", "a" * 5000])
def test_a_path_cannot_leave_the_volume(path: str) -> None:
    with pytest.raises(InvalidArgument):
        snapshot_path(path)


@pytest.mark.parametrize(
    ("rights", "has_record", "sees", "may_read"),
    [
        (Rights(UserRole.ADMIN), False, True, True),
        (Rights(UserRole.OPERATOR), False, True, False),
        (Rights(UserRole.OPERATOR, Scope(("shop",))), True, True, True),
        (Rights(UserRole.OPERATOR, Scope(("shop",))), False, False, False),
        (Rights(UserRole.OPERATOR, Scope(("blog",))), True, False, False),
    ],
)
def test_backups_are_open_to_whoever_could_mount_their_volume(rights, has_record, sees, may_read) -> None:
    records = [ManagedVolume("v1", name="shop_data")] * has_record
    snapshot, volume = Snapshot.of(VolumeOwner("shop_data", stack="shop"), *records), TargetVolume("shop_data", "v1")
    assert is_visible(rights, snapshot, volume) == sees
    with nullcontext() if may_read else pytest.raises(PermissionDenied):
        check_may_read_files(rights, snapshot, volume)


def test_only_an_admin_reads_the_backups_of_an_earlier_volume_of_the_same_name() -> None:
    snapshot = Snapshot.of(ManagedVolume("v1", created_at=100, name="shop_data"))
    volume, operator = TargetVolume("shop_data", "v1"), Rights(UserRole.OPERATOR, Scope(("shop",)))
    check_may_read_backup(operator, snapshot, volume, created_at=130)
    check_may_read_backup(Rights(UserRole.ADMIN), snapshot, volume, created_at=99)
    with pytest.raises(PermissionDenied, match="earlier volume"):
        check_may_read_backup(operator, snapshot, volume, created_at=99)
