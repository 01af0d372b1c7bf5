"""What the managers require of a node's `local` volumes, and what they advise when the data cannot be used."""

import pytest
from lib.worlds.volume_world import LOCAL, NFS, VolumeWorld, mounting, read_only
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import VOLUME_JOBS
from pyswarm.common.values.required_volume import RequiredVolume
from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.core.dispatcher.required_volumes import nodes_with_changed_requirements, required_volumes_on
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.core.volumes.copies import new_copy, replacement_reason
from pyswarm.manager.core.volumes.records import record_for
from pyswarm.manager.features.alerts.predicates.volumes import volume_alerts
from pyswarm.manager.features.volumes.api.node_storage import visible_volumes
from pyswarm.manager.features.volumes.api.volumes import list_volumes
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.lookup import one_volume
from pyswarm.manager.features.volumes.requests import forget
from pyswarm.manager.features.volumes.restore.request import restore
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import TaskState, VolumePolicy
from pyswarm.proto.model.volumes import Backup, BackupTarget, CopyState, OperationKind, VolumeOperation
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageReport
from pyswarm.proto.v1.volumes_pb2 import ListManagedVolumesRequest, VolumeProblem

WAL = replace(LOCAL, source="wal", target="/wal")


def written_on_n1(spec: ServiceSpec | None = None) -> VolumeWorld:
    world = VolumeWorld()
    world.run(spec or mounting(LOCAL))
    assert world.nodes_of("db") == ["n1"]
    return world


def required(world: VolumeWorld, node_id: str = "n1") -> dict[str, RequiredVolume]:
    return required_volumes_on(world.snapshot, node_id)


def change_node(world: VolumeWorld, node_id: str, **fields: object) -> None:
    world.apply([Update(replace(world.snapshot.node(node_id), **fields))])


def problems(world: VolumeWorld) -> dict[str, VolumeProblem]:
    request = ListManagedVolumesRequest(with_unrecorded=True)
    listed = list_volumes(world.snapshot, UNRESTRICTED, request, world.clock.now(), PoolReports())
    return {volume.name: health.problem for volume, health in zip(listed.volumes, listed.health, strict=True)}


def why(world: VolumeWorld) -> str:
    return " ".join(explain_service(world.snapshot, world.service("db"), ()).remedies)


def record_backup(world: VolumeWorld, **fields: object) -> None:
    record = record_for(world.snapshot, "pg", "n1")
    record = replace(record, backups=(Backup("0badc0de", "offsite", created_at=1.0),), **fields)
    world.apply([Create(BackupTarget("offsite", url="/backups", key="k")), Create(record)])


def test_a_written_volume_is_required_also_without_tasks():
    world = written_on_n1()
    world.scale("db", 0)
    world.settle()
    assert (required(world), required(world, "n2")) == ({"pg": RequiredVolume("db")}, {})
    (entry,) = visible_volumes(world.snapshot, UNRESTRICTED, "n1", NodeStorageReport()).volumes
    assert (entry.volume.name, entry.is_lost, list(entry.services)) == ("pg", True, ["db"])


@pytest.mark.parametrize(
    "spec",
    [mounting(read_only(LOCAL)), mounting(NFS), replace(mounting(LOCAL), volume_policy=VolumePolicy.EMPTY)],
    ids=["read-only", "shared", "policy empty"],
)
def test_other_volumes_are_not(spec: ServiceSpec):
    assert not required(written_on_n1(spec))


def test_a_new_mount_is_required_only_once_a_task_has_run_with_it():
    world = written_on_n1()
    world.missing.add("db:2")
    world.update(mounting(LOCAL, WAL, image="db:2"))
    world.rounds(10)
    assert list(required(world)) == ["pg"]
    world.run(mounting(LOCAL, WAL, image="db:3"))
    assert list(required(world)) == ["pg", "wal"]
    world.run(mounting(WAL, image="db:3"))
    assert list(required(world)) == ["wal"]


def test_a_removed_service_requires_nothing_and_its_successor_inherits_the_volume():
    world = written_on_n1()
    world.scale("db", 0)
    world.settle()
    changes = remove_service(world.snapshot, world.service("db").id).changes
    after, events = world.snapshot.step(changes, version=world.snapshot.version + 1)
    assert set().union(*(nodes_with_changed_requirements(event, after) for event in events)) == {"n1"}
    world.apply(changes)
    assert not required(world)
    world.create(mounting(LOCAL))
    assert required(world) == {"pg": RequiredVolume("db", is_inherited=True)}
    world.settle()
    assert required(world) == {"pg": RequiredVolume("db")}


def test_a_machine_that_has_joined_again_is_reattached_first_and_must_have_the_volume():
    world = written_on_n1()
    record_backup(world)
    old = world.snapshot.node("n1")
    world.kill("n1")
    change_node(world, "n3", description=old.description, created_at=world.clock.now() + 1)
    world.settle()
    assert why(world).split("`")[1] == "pyswarm node rm --force n1"
    world.remove_node("n1")
    world.settle()
    assert why(world).split("`")[1] == "pyswarm node update --label-add pyswarm.volumes-of.n1=true n3"
    change_node(world, "n3", spec=replace(old.spec, labels={"pyswarm.volumes-of.n1": "true"}))
    assert list(required(world, "n3")) == ["pg"]


def test_a_volume_without_a_backup_is_listed_while_its_node_is_down_and_no_restore_is_advised():
    world = written_on_n1()
    assert not problems(world)
    world.kill("n1")
    world.settle()
    assert problems(world)["pg"].kind == "unavailable"
    for advice in (problems(world)["pg"].remedy, why(world), *world.warnings(mounting(LOCAL))):
        assert "Volume pg has no backup or saved copy" in advice
        assert "volume restore" not in advice


def test_a_volume_that_a_task_waits_for_is_lost_and_starting_empty_comes_last():
    world = written_on_n1()
    record_backup(world)
    (task,) = world.running("db")
    wait = ReasonCode.LOST_VOLUMES.of(volumes="pg", node="n1", service="db")
    world.apply(
        [Update(replace(task, status=TaskStatus(TaskState.PREPARING, message=f"preparing: {wait}", reason=wait)))]
    )
    assert problems(world)["pg"].kind == "lost"
    for advice in (problems(world)["pg"].remedy, why(world)):
        assert advice.split("`")[1::2] == ["pyswarm volume restore pg", "pyswarm volume create pg"]


def test_the_copy_that_a_move_left_on_a_drained_node_comes_before_the_backup():
    world = written_on_n1()
    reason = replacement_reason(OperationKind.MOVE, "n1")
    record_backup(world, copies=(new_copy(world.snapshot, "c1", "n2", CopyState.RETAINED, reason, now=2.0),))
    change_node(world, "n2", description=replace(world.snapshot.node("n2").description, features=(VOLUME_JOBS,)))
    world.drain("n2")
    world.kill("n1")
    world.settle()
    volume, options = one_volume(world.snapshot, "pg", ""), {"now": world.clock.now(), "new_id": world.new_id}
    with pytest.raises(FailedPrecondition, match="has a saved copy") as refused:
        restore(world.snapshot, volume, **options)
    for advice in (refused.value.remedy, why(world), problems(world)["pg"].remedy):
        assert advice.split("`")[1:4:2] == ["pyswarm volume restore pg c1", "pyswarm volume restore pg 0badc0de"]
    plan = restore(world.snapshot, volume, id="c1", **options)
    assert plan.written(VolumeOperation, 0).destination_node_id == "n2"


def test_a_lost_node_raises_no_alert_for_a_volume_without_a_service_or_backups():
    """`restore --as` leaves such a record, and the managers do not learn of a later `volume rm`."""
    world = written_on_n1()
    world.apply([Create(record_for(world.snapshot, name, "n1")) for name in ("pg", "check")])
    world.apply([Create(replace(record_for(world.snapshot, "old", "n1"), backups=(Backup("0badc0de", "offsite"),)))])
    world.kill("n1")
    world.settle()
    alerts = volume_alerts(world.snapshot, PoolReports(), now=world.clock.now())
    assert sorted(alert.subject_name for alert in alerts if alert.rule == "PyswarmVolumeDataLost") == ["old", "pg"]


def test_the_refusal_of_a_used_name_says_how_to_free_it():
    world = written_on_n1()
    record_backup(world)
    world.apply([Create(record_for(world.snapshot, "check", "n1"))])
    change_node(world, "n1", description=replace(world.snapshot.node("n1").description, features=(VOLUME_JOBS,)))
    volume, options = one_volume(world.snapshot, "pg", ""), {"now": world.clock.now(), "new_id": world.new_id}
    with pytest.raises(AlreadyExists, match="already exists") as refused:
        restore(world.snapshot, volume, new_name="check", **options)
    assert "`pyswarm volume forget check`" in refused.value.remedy
    world.apply(forget(world.snapshot, one_volume(world.snapshot, "check", "")).changes)
    assert restore(world.snapshot, volume, new_name="check", **options).changes
