"""After the managers are restored from an older state, what the nodes have counts."""

from itertools import permutations

import pytest
from lib.worlds.restored_world import RestoredWorld
from lib.worlds.volume_world import BIND, LOCAL, NFS, mounting
from msgspec.structs import replace

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.core.dispatcher.assignments import service_volumes_on
from pyswarm.manager.core.volumes.data_sources import recovery_remedy
from pyswarm.manager.core.volumes.records import create_or_update, record_for
from pyswarm.manager.features.volumes.api.node_storage import visible_volumes
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import Availability, Persistence, TaskState, VolumePolicy
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import ManagedVolume

NODES = ("n1", "n2", "n3")
in_any_order = pytest.mark.parametrize("order", list(permutations(NODES)), ids="-".join)


def run_on(world: RestoredWorld, spec: ServiceSpec, *node_ids: str) -> None:
    """Start a service on these nodes, without a constraint."""
    others = [id for id in NODES if id not in node_ids]
    for id in others:
        world.drain(id, Availability.PAUSE)
    world.run(spec)
    for id in others:
        world.drain(id, Availability.ACTIVE)


def remedies(world: RestoredWorld) -> str:
    return " ".join(explain(world.snapshot, "db", []).remedies)


def with_late_service(spec: ServiceSpec, *node_ids: str) -> RestoredWorld:
    world = RestoredWorld()
    backup = world.back_up()
    run_on(world, spec, *node_ids)
    world.restore(backup)
    return world


def with_moved_volume() -> RestoredWorld:
    world = RestoredWorld()
    run_on(world, mounting(LOCAL), "n1")
    world.apply([create_or_update(world.snapshot, record_for(world.snapshot, "pg", "n1"))])
    backup = world.back_up()
    world.move("n1", "n3")
    assert world.nodes_of("db") == ["n3"]
    world.restore(backup)
    return world


@in_any_order
def test_a_service_that_was_deployed_after_the_backup_finds_its_volume(order: tuple[str, ...]) -> None:
    world = with_late_service(mounting(LOCAL), "n3")
    world.create(mounting(LOCAL))
    world.report(*order)
    assert world.nodes_of("db") == ["n3"]
    assert {task.node_id for task in world.tasks("db") if task.status.running_at} == {"n3"}


def test_a_volume_is_found_although_its_service_was_removed_or_the_agent_lists_no_tasks() -> None:
    world = with_late_service(mounting(LOCAL), "n3")
    world.disks["n3"].ClearField("inventory")
    world.report(*NODES)
    world.run(mounting(LOCAL))
    assert world.nodes_of("db") == ["n3"]


@pytest.mark.parametrize("has_containers", [True, False])
@pytest.mark.parametrize("is_deployed_first", [True, False])
def test_a_later_service_finds_the_volume_of_its_image(has_containers: bool, is_deployed_first: bool) -> None:
    world = RestoredWorld()
    world.image_volumes = {"db:1": ("/var/lib/db",)}
    backup = world.back_up()
    run_on(world, mounting(), "n3")
    volumes = world.service("db").keeps.named_volumes
    world.restore(backup)
    if not has_containers:
        world.disks["n3"].inventory.ClearField("tasks")

    world.kill("n3")
    world.report("n1", "n2")
    if is_deployed_first:
        world.run(mounting())
        assert not world.running("db")
    world.report("n3")
    world.run(mounting())
    assert (world.nodes_of("db"), world.service("db").keeps.named_volumes) == (["n3"], volumes)


def test_replicas_with_a_copy_each_return_to_their_own() -> None:
    spec = mounting(LOCAL, replicas=2)
    world = with_late_service(spec, "n2", "n3")
    before = {(task.slot, id) for id in NODES for task in world.disks[id].inventory.tasks}
    world.report(*NODES)
    world.run(spec)
    assert {(task.slot, task.node_id) for task in world.running("db")} == before


def test_no_task_starts_empty_while_a_node_has_yet_to_report() -> None:
    world = with_late_service(mounting(LOCAL), "n3")
    world.kill("n3")
    world.report("n1", "n2")
    world.run(mounting(LOCAL), mounting(name="web", replicas=2))
    assert "waits for node n3 to report" in world.wait_reason("db")
    assert "`pyswarm node rm --force n3`" in remedies(world)
    assert "empty" not in remedies(world)
    assert world.running("web")

    world.report("n3")
    assert world.nodes_of("db") == ["n3"]


@pytest.mark.parametrize("way_on", ["remove the node", "volume policy"])
def test_there_is_a_way_on_if_the_node_never_returns(way_on: str) -> None:
    world = with_late_service(mounting(LOCAL), "n3")
    world.kill("n3")
    world.report("n1", "n2")
    world.run(mounting(LOCAL))
    if way_on == "remove the node":
        world.remove_node("n3")
    else:
        world.update(replace(mounting(LOCAL), volume_policy=VolumePolicy.EMPTY))
    world.settle()
    assert world.running("db")


def test_a_lost_node_neither_stops_nor_holds_a_service_whose_data_is_confirmed() -> None:
    world = RestoredWorld()
    run_on(world, mounting(LOCAL), "n1")
    (task,) = world.running("db")
    world.restore(world.back_up())
    world.kill("n3")
    world.report("n1", "n2")
    assert [other.id for other in world.running("db")] == [task.id]

    world.run(mounting(LOCAL, image="db:2"))
    assert [other.node_id for other in world.fresh("db")] == ["n1"]


@in_any_order
@pytest.mark.parametrize("has_containers", [True, False])
def test_a_volume_that_has_moved_is_found_with_its_backups(order: tuple[str, ...], has_containers: bool) -> None:
    world = with_moved_volume()
    (record,) = world.snapshot.all(ManagedVolume)
    for report in () if has_containers else world.disks.values():
        report.inventory.ClearField("tasks")
    old_ids = {task.id for task in world.tasks("db")}

    world.report(*order)
    assert world.nodes_of("db") == ["n3"]
    new_tasks = [task for task in world.tasks("db") if task.id not in old_ids]
    assert {task.node_id for task in new_tasks if task.status.running_at} == {"n3"}
    assert [(volume.id, volume.node_id) for volume in world.snapshot.all(ManagedVolume)] == [(record.id, "n3")]


@pytest.mark.parametrize("has_containers", [True, False])
def test_a_volume_that_has_left_a_removed_manager_is_found(has_containers: bool) -> None:
    world = with_moved_volume()
    if not has_containers:
        world.disks["n3"].inventory.ClearField("tasks")
    world.remove_node("n1")
    world.report("n2", "n3")
    assert world.nodes_of("db") == ["n3"]


def test_no_advice_is_to_start_empty_while_the_volume_may_be_on_an_unreported_node() -> None:
    world = with_moved_volume()
    world.kill("n3")
    world.report("n1", "n2")
    advice = recovery_remedy(world.snapshot, record_for(world.snapshot, "pg", "n1"))
    assert "Node n3 has not reported" in advice
    assert "empty" not in advice

    world.report("n3")
    assert world.nodes_of("db") == ["n3"]


def test_what_a_joining_machine_brings_replaces_no_recorded_volume_unasked() -> None:
    world = with_moved_volume()
    world.remove_node("n1")
    world.remove_node("n3")
    world.join_again("n3", "n4")
    world.report("n2", "n4")
    assert not world.running("db")
    assert "Node n4 has a volume pg" in remedies(world)
    assert "empty" not in remedies(world)


def test_a_former_manager_that_joins_again_brings_the_volumes_of_later_services() -> None:
    world = with_late_service(mounting(LOCAL), "n3")
    world.remove_node("n3")
    world.report("n1", "n2")
    world.join_again("n3", "n4")
    world.report("n4")
    world.run(mounting(LOCAL))
    assert world.nodes_of("db") == ["n4"]


def test_an_older_volume_of_the_same_name_does_not_replace_a_missing_one() -> None:
    world = with_moved_volume()
    world.disks["n3"].inventory.ClearField("tasks")
    world.disks["n3"].volumes[0].volume.created_at = 1.0
    world.report(*NODES)
    assert "n3" not in {task.node_id for task in world.tasks("db")}


def test_the_copy_of_another_replica_does_not_replace_a_lost_one() -> None:
    world = RestoredWorld()
    run_on(world, mounting(LOCAL), "n1")
    backup = world.back_up()
    run_on(world, mounting(LOCAL, replicas=2), "n3")
    world.restore(backup)
    world.remove_node("n1")
    world.report("n2", "n3")
    assert not world.running("db")


def test_the_user_chooses_between_two_copies_that_one_slot_was_writing() -> None:
    world = with_late_service(mounting(LOCAL), "n3")
    world.disks["n2"].CopyFrom(world.disks["n3"])
    world.disks["n2"].inventory.tasks[0].id = "other"
    world.report(*NODES)
    world.run(mounting(LOCAL))
    assert "has different data on nodes n2 and n3" in world.wait_reason("db")


@in_any_order
def test_a_replica_continues_with_the_files_of_a_task_that_the_backup_lacks(order: tuple[str, ...]) -> None:
    world = RestoredWorld()
    run_on(world, replace(mounting(), persistence=Persistence.PERSISTENT), "n1")
    backup = world.back_up()
    world.drain("n2", Availability.PAUSE)
    world.drain("n1")
    world.settle()
    (latest,) = world.running("db")
    assert latest.node_id == "n3"

    world.restore(backup)
    del world.disks["n1"].inventory.tasks[:]
    world.report(*order)
    (task,) = world.running("db")
    assert task.earlier is not None
    assert (task.node_id, task.earlier.files_task_id) == ("n3", latest.id)


def test_a_task_that_the_managers_had_deleted_before_the_backup_changes_nothing() -> None:
    world = RestoredWorld()
    run_on(world, mounting(LOCAL), "n1")
    (task,) = world.running("db")
    world.restore(world.back_up())
    world.disks["n2"].CopyFrom(world.disks["n1"])
    world.disks["n2"].inventory.tasks[0].id = "deleted"
    world.disks["n2"].inventory.tasks[0].started_at -= 100
    world.report("n2", "n1", "n3")
    assert [other.id for other in world.running("db")] == [task.id]


@in_any_order
@pytest.mark.parametrize("is_deployed_first", [True, False])
def test_a_later_service_finds_its_host_folder(order: tuple[str, ...], is_deployed_first: bool) -> None:
    world = with_late_service(mounting(BIND), "n3")
    if not is_deployed_first:
        world.report(*order)
    world.create(mounting(BIND))
    if is_deployed_first:
        world.report(*order)
    world.settle()
    assert world.nodes_of("db") == ["n3"]


def test_a_sole_writer_waits_for_the_node_to_which_it_has_moved_since_the_backup() -> None:
    world = RestoredWorld()
    run_on(world, mounting(NFS), "n1")
    backup = world.back_up()
    world.drain("n2", Availability.PAUSE)
    world.drain("n1")
    world.settle()
    assert world.nodes_of("db") == ["n3"]

    world.restore(backup)
    world.disks["n1"].inventory.ClearField("tasks")
    world.report("n1", "n2")
    world.run_for(120)
    assert "waits for node n3 to report" in world.wait_reason("db")

    world.connect("n3")
    world.run_for(5)
    assert [task.node_id for task in world.tasks("db") if task.state is TaskState.RUNNING] == ["n3"]

    world.dead.clear()
    world.settle()
    assert len(world.running("db")) == 1


def spared_on(world: RestoredWorld, node_id: str) -> set[str]:
    """Return the volumes that a prune on the node must leave."""
    return {volume for volume, _ in service_volumes_on(world.snapshot, node_id)}


@pytest.mark.parametrize("is_mounted_again", [True, False])
def test_a_prune_spares_the_volume_of_a_later_service_until_that_is_deployed_again(is_mounted_again: bool) -> None:
    world = with_late_service(mounting(LOCAL), "n3")
    world.report(*NODES)
    assert list(service_volumes_on(world.snapshot, "n3")) == [("pg", "db")]
    (listed,) = visible_volumes(world.snapshot, Rights(UserRole.ADMIN), "n3", world.disks["n3"]).volumes
    assert list(listed.services) == ["db"]

    world.run(mounting(LOCAL) if is_mounted_again else mounting())
    world.remove("db")
    world.settle()
    assert not spared_on(world, "n3")


@pytest.mark.parametrize("has_containers", [True, False])
def test_a_prune_spares_the_anonymous_volume_of_a_later_service(has_containers: bool) -> None:
    world = RestoredWorld()
    world.image_volumes = {"db:1": ("/var/lib/db",)}
    backup = world.back_up()
    run_on(world, mounting(), "n3")
    (volume,) = spared_on(world, "n3")
    world.restore(backup)
    if not has_containers:
        world.disks["n3"].inventory.ClearField("tasks")
    world.report(*NODES)
    assert spared_on(world, "n3") == {volume}


@pytest.mark.parametrize("at_backup", ["removed", "without the mount"])
def test_a_prune_spares_a_volume_that_a_known_service_has_mounted_since_the_backup(at_backup: str) -> None:
    world = RestoredWorld()
    run_on(world, mounting(LOCAL) if at_backup == "removed" else mounting(), "n3")
    if at_backup == "removed":
        world.remove("db")
        world.settle()
    assert not spared_on(world, "n3")
    backup = world.back_up()
    run_on(world, mounting(LOCAL), "n3")

    world.restore(backup)
    world.report(*NODES)
    assert spared_on(world, "n3") == {"pg"}
