"""A stack's volumes are known after its removal, and only its own unused ones can be removed."""

import pytest
from lib.specs.builders import a_location, a_node, a_revision, a_service, a_task
from lib.worlds.volume_world import OperationWorld, mounting
from msgspec.structs import replace

from pyswarm.common.node.required_volumes import RequiredVolume
from pyswarm.common.specs.storage.single_node_labels import SINGLE_NODE_LABEL
from pyswarm.manager.api.access.checks import authorize
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.core.dispatcher.required_volumes import required_volumes_on
from pyswarm.manager.core.ownership.volume_owners import record_owners
from pyswarm.manager.features.volumes.api import node_storage
from pyswarm.manager.features.volumes.local.stack_volumes import (
    check_removable,
    forget_volume,
    has_stopping_tasks,
    remaining_data,
    stack_volumes,
)
from pyswarm.manager.store.changes import Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import Mount, ServiceSpec
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume, VolumeCopy, VolumeOwner
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageReport


def service(stack: str, *volumes: str, on: str = "", replicas: int = 1) -> ServiceSpec:
    mounts = (Mount(MountType.VOLUME, name, f"/{index}") for index, name in enumerate(volumes))
    labels = {STACK_LABEL: stack, SINGLE_NODE_LABEL: "false"}
    return mounting(*mounts, name=f"{stack}_db", on=on, replicas=replicas, labels=labels)


def deployed(*specs: ServiceSpec) -> OperationWorld:
    world = OperationWorld()
    world.run(*specs)
    world.apply(record_owners(world.snapshot, world.snapshot.services()).changes)
    return world


def take_down(world: OperationWorld, stack: str) -> None:
    world.remove(f"{stack}_db")
    world.settle()


def listed(world: OperationWorld, stack: str = "shop") -> list[tuple[str, str]]:
    return [(volume.name, volume.node_id) for volume in stack_volumes(world.snapshot, stack)]


def operator_of(stack: str) -> Rights:
    return Rights(UserRole.OPERATOR, Scope((stack,)))


def remove_all(world: OperationWorld) -> None:
    for name, node_id in listed(world):
        check_removable(world.snapshot, "shop", name, node_id)
        changes = forget_volume(world.snapshot, name, node_id).changes
        authorize(operator_of("shop"), world.snapshot, changes)
        world.apply(changes)


def test_the_volumes_of_each_replica_are_listed_before_and_after_the_removal():
    world = deployed(service("shop", "shop_data-{{.Task.Slot}}", "media", replicas=2))
    assert listed(world) == [("shop_data-1", "n1"), ("shop_data-2", "n2")]
    take_down(world, "shop")
    assert listed(world) == [("shop_data-1", "n1"), ("shop_data-2", "n2")]
    remove_all(world)
    assert not listed(world)


def test_a_stack_with_a_longer_name_keeps_its_volumes():
    world = deployed(service("shop_x", "shop_x_data"))
    take_down(world, "shop_x")
    assert (listed(world), listed(world, "shop_x")) == ([], [("shop_x_data", "n1")])
    with pytest.raises(NotFound):
        check_removable(world.snapshot, "shop", "shop_x_data", "n1")


def test_a_volume_that_a_service_without_tasks_mounts_is_in_use():
    world = deployed(service("shop", "shop_data"))
    world.run(service("bank", "shop_data", replicas=0))
    take_down(world, "shop")
    with pytest.raises(FailedPrecondition, match="in use by a service outside the stack"):
        check_removable(world.snapshot, "shop", "shop_data", "n1")


def test_a_moved_stack_starts_afresh_on_any_node_and_keeps_its_retained_copy():
    world = deployed(service("shop", "shop_data", "shop_log"))
    world.move("n1", "n2", "shop_data", "shop_log")
    (record,) = world.snapshot.found_by(ManagedVolume, "volume", "shop_data")
    world.apply([Update(replace(record, copies=(VolumeCopy("c1", node_id="n1", node_name="n1"),)))])
    take_down(world, "shop")
    assert listed(world) == [("shop_data", "n2"), ("shop_log", "n2")]
    assert "pyswarm data rm c1" in remaining_data(world.snapshot, "shop_data", "n2")
    with pytest.raises(PermissionDenied):
        authorize(operator_of("bank"), world.snapshot, forget_volume(world.snapshot, "shop_log", "n2").changes)

    remove_all(world)
    assert not listed(world)
    assert [len(volume.copies) for volume in world.snapshot.all(ManagedVolume)] == [1]
    world.run(service("shop", "shop_data", "shop_log", on="n3"))
    assert world.nodes_of("shop_db") == ["n3"]
    assert not required_volumes_on(world.snapshot, "n2")


def location(volume: str, node_id: str = "n1", *, slot: int = 1) -> DataLocation:
    return a_location(volume, node_id, service="shop_db", slot=slot)


def test_neither_a_cluster_volume_nor_another_name_is_one_of_the_stacks_local_volumes():
    snapshot = Snapshot.of(
        a_node("n1"),
        *map(location, ("shop_data", "shop_pool", "shop_{{.Task.ID}}")),
        ManagedVolume("v1", name="shop_pool", node_id="n1", cluster=ClusterVolume()),
        VolumeOwner("media", stack="shop"),
    )
    assert [volume.name for volume in stack_volumes(snapshot, "shop")] == ["shop_data"]
    for name in ("shop_pool", "media"):
        with pytest.raises(NotFound):
            check_removable(snapshot, "shop", name, "n1")


def test_the_stacks_own_service_keeps_a_volume_but_a_name_that_is_all_placeholders_does_not():
    others = (location("shop_data"), a_service("s1", spec=service("bank", "{{.Node.Hostname}}")))
    check_removable(Snapshot.of(*others), "shop", "shop_data", "n1")
    with pytest.raises(FailedPrecondition, match="in use by service shop_db"):
        check_removable(
            Snapshot.of(*others, a_service("s2", spec=service("shop", "shop_data"))), "shop", "shop_data", "n1"
        )


def test_only_a_task_of_a_removed_service_with_that_volume_counts_as_stopping():
    database = a_service("s1", spec=service("shop", "shop_data"))
    task, revision = a_task(service=database, node="n1"), a_revision(database)
    assert has_stopping_tasks(Snapshot.of(task, revision), "shop_data", "n1")
    assert not has_stopping_tasks(Snapshot.of(task, revision), "shop_log", "n1")
    assert not has_stopping_tasks(Snapshot.of(task, revision, database), "shop_data", "n1")
    assert not has_stopping_tasks(Snapshot.of(task), "shop_data", "n1")


def test_a_volume_of_the_same_name_on_another_node_is_not_forgotten():
    records = (ManagedVolume(f"v{number}", version=1, name="shop_data", node_id=f"n{number}") for number in (1, 2))
    snapshot = Snapshot.of(a_node("n1"), location("shop_data"), location("shop_data", "n2", slot=2), *records)
    assert forget_volume(snapshot, "shop_data", "n1").changes == (
        Delete("location", location("shop_data").id, 1),
        Delete("volume", "v1", 1),
    )
    assert remaining_data(snapshot, "shop_data", "n1") == ""
    assert "has left the cluster" in remaining_data(snapshot, "shop_data", "n2")


@pytest.mark.parametrize(("stack", "names"), [("shop", ["shop_data", "shop_log"]), ("bank", [])])
def test_a_volume_is_listed_for_its_own_stacks_tasks_and_locations_and_for_its_record(stack: str, names: list[str]):
    database = a_service("s1", spec=service(stack, "shop_data"))
    snapshot = Snapshot.of(
        *(a_node("n1"), database, a_revision(database)),
        a_location("shop_data", service=database.spec.name),
        a_location("shop_log", service=f"{stack}_cache"),
        a_location("shop_saved", service="", slot=0),
        ManagedVolume("v1", name="shop_saved", node_id="n1", relocated_at=1.0),
        *(VolumeOwner(name, stack="shop") for name in ("shop_data", "shop_log", "shop_saved")),
    )
    assert [volume.name for volume in stack_volumes(snapshot, "shop")] == [*names, "shop_saved"]


def test_a_nodes_report_gains_its_lost_volumes_and_hides_nothing_else_from_a_viewer(monkeypatch):
    required = {"present": RequiredVolume("db"), "lost": RequiredVolume("db"), "earlier": RequiredVolume("db", True)}
    monkeypatch.setattr(node_storage, "required_volumes_on", lambda *_: required)
    report = NodeStorageReport(
        volumes=[{"volume": {"name": "present", "containers": ["c1"]}, "service_ids": ["removed"]}]
    )
    present, lost = node_storage.visible_volumes(Snapshot.of(), Rights(UserRole.VIEWER), "n1", report).volumes
    assert (present.volume, present.is_lost) == (report.volumes[0].volume, False)
    assert (lost.volume.name, lost.is_lost) == ("lost", True)


@pytest.mark.parametrize(("name", "who"), [("shop_dir", "until you run"), ("shop_data", "until an admin runs")])
def test_only_the_copy_of_a_named_volume_is_said_to_need_an_admin(name: str, who: str):
    record = ManagedVolume("v1", name=name, node_id="n1", copies=(VolumeCopy("c1", node_id="n1"),))
    assert who in remaining_data(Snapshot.of(record, VolumeOwner(name, stack="shop")), name, "n1")
