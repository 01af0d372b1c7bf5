"""A service's only replica, or one with a stable slot, keeps its anonymous volumes however it was created."""

import pytest
from lib.managers.features import apply_stack
from lib.worlds.volume_world import LOCAL, START_FIRST, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import IMAGE_VOLUMES_LABEL, PERSISTENT_LABEL
from pyswarm.common.specs.storage.replica_volumes import replica_volume_name, with_replica_volume, without_added_volumes
from pyswarm.engine.docker_json.docker_form import docker_spec
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.core.operations.services import stop_or_start_service, update_service
from pyswarm.manager.core.tasks.task_data import local_volumes
from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL
from pyswarm.proto.model.spec import Mount, ReplicatedJob, mounts_of
from pyswarm.proto.model.states import Availability, MountType, StableSlots, TaskState

DATA = "/var/lib/postgresql/data"
ANONYMOUS = Mount(MountType.VOLUME, target="/cache", no_copy=True)


@pytest.fixture
def world() -> VolumeWorld:
    world = VolumeWorld()
    world.image_volumes = {"db:1": (DATA,), "db:2": (DATA,)}
    return world


def data_of(world: VolumeWorld) -> set[tuple[str, str]]:
    """Return the node and name of each volume that a running task mounts."""
    return {
        (task.node_id, volume)
        for task in world.running("db")
        for volume in local_volumes(world.snapshot.revision_of(task).task_template, "db", task.slot)
    }


def test_the_first_task_is_not_replaced_for_the_new_mount(world: VolumeWorld) -> None:
    world.run(mounting())

    service = world.service("db")
    assert (len(world.tasks("db")), service.spec_version) == (1, 1)
    assert [volume.target for volume in service.keeps.named_volumes] == [DATA]
    assert len(data_of(world)) == 1


def test_the_volume_outlives_updates_a_rollback_a_crash_and_the_service(world: VolumeWorld) -> None:
    world.run(mounting(ANONYMOUS))
    data = data_of(world)
    world.run(mounting(name="other", image="web:1", replicas=3, on=world.nodes_of("db")[0]))

    world.run(mounting(ANONYMOUS, image="db:2", update=START_FIRST))
    assert (len(data), data_of(world)) == (2, data)

    service = world.service("db")
    world.apply(update_service(world.snapshot, service.id, 0, service.spec, hooks=(), rollback=True).changes)
    world.settle()
    world.fail(world.running("db")[0])
    world.settle()
    assert data_of(world) == data

    world.remove("db")
    world.settle()
    world.run(mounting(ANONYMOUS))
    assert data_of(world) == data
    assert not world.has_overlapped


def test_the_replica_waits_for_a_drained_or_lost_node(world: VolumeWorld) -> None:
    world.run(mounting())
    data, (node,) = data_of(world), world.nodes_of("db")

    world.drain(node)
    world.settle()
    assert "has its volumes and is drained" in world.wait_reason("db")

    world.drain(node, Availability.ACTIVE)
    world.settle()
    world.kill(node)
    world.rounds(10)
    assert "has its volumes and is down" in world.wait_reason("db")

    world.boot(node)
    world.settle()
    assert data_of(world) == data


def test_a_task_that_ends_before_the_managers_have_read_its_report_keeps_the_slot_on_its_node(world: VolumeWorld):
    world.create(mounting())
    while not any(task.status.named_volumes for task in world.tasks("db")):
        world.round()
    (task,) = world.tasks("db")
    world.fail(task)
    world.drain(task.node_id)

    world.rounds(20)
    assert "has its volumes and is drained" in world.wait_reason("db")


def test_the_same_stack_file_changes_nothing(world: VolumeWorld) -> None:
    spec = mounting(ANONYMOUS, LOCAL, labels={STACK_LABEL: "shop"})
    for expected in ("created", "unchanged"):
        plan, outcome = apply_stack(world.snapshot, "shop", [spec], prune=False, new_id=world.new_id, hooks=())
        world.apply(plan.changes)
        world.settle()
        assert [change.action for change in outcome] == [expected]

    stored = world.service("db").spec
    assert len(data_of(world)) == 3
    assert without_added_volumes(stored.task_template) == spec.task_template
    assert docker_spec(stored) == docker_spec(spec)


def test_scaling_up_and_down_keeps_the_first_replicas_data(world: VolumeWorld) -> None:
    world.run(mounting())
    data = data_of(world)

    for replicas in (5, 1, 0, 1):
        world.run(mounting(replicas=replicas))
        assert len(data_of(world)) == replicas
    assert data_of(world) == data


def test_the_replica_that_is_left_keeps_its_volume_whatever_its_slot(world: VolumeWorld) -> None:
    world.run(mounting(replicas=2))
    assert not data_of(world)
    world.fail(next(task for task in world.running("db") if task.slot == 1))
    world.run(mounting())
    data = data_of(world)
    assert [task.slot for task in world.running("db")] == [2]

    world.remove("db")
    world.settle()
    world.run(mounting())
    assert (len(data), data_of(world)) == (1, data)


@pytest.mark.parametrize(
    "spec",
    [
        replace(mounting(replicas=3), stable_slots=StableSlots.PARALLEL),
        mounting(replicas=3, labels={PERSISTENT_LABEL: "true"}),
        mounting(is_global=True),
    ],
    ids=["stable slots", "persistent", "global"],
)
def test_each_stable_replica_has_its_own(world: VolumeWorld, spec) -> None:
    world.run(spec)
    data = data_of(world)
    template = replace(spec.task_template, container_spec=replace(spec.task_template.container_spec, image="db:2"))
    world.run(replace(spec, task_template=template))
    assert (len(data), data_of(world)) == (3, data)


@pytest.mark.parametrize(
    ("spec", "declared"),
    [
        (mounting(replicas=2), DATA),
        (mounting(job=ReplicatedJob()), DATA),
        (mounting(labels={PERSISTENT_LABEL: "false"}), DATA),
        (mounting(), "/tmp"),
        (mounting(), "/app/node_modules"),
        (mounting(Mount(MountType.TMPFS, target=DATA)), DATA),
    ],
    ids=["interchangeable replicas", "a job", "opted out", "temporary files", "dependencies", "covered"],
)
def test_a_service_without_data_gets_no_volume(world: VolumeWorld, spec, declared: str) -> None:
    world.image_volumes = {"db:1": (declared,)}
    world.run(spec)
    assert world.service("db").spec.task_template == spec.task_template


def test_opting_out_removes_the_mount_and_opting_in_again_finds_the_data(world: VolumeWorld) -> None:
    world.run(mounting())
    data = data_of(world)

    world.run(replace(world.service("db").spec, labels={PERSISTENT_LABEL: "false"}))
    assert not data_of(world)
    world.run(mounting())
    assert data_of(world) == data


def test_an_upgrade_adopts_the_volume_of_a_running_task(world: VolumeWorld) -> None:
    world.apply([Update(replace(world.snapshot.cluster, format=7))])
    world.run(mounting())
    (task,) = world.running("db")
    assert not task.keeps_volumes

    world.migrate()
    world.settle()
    assert [each.id for each in world.tasks("db")] == [task.id]
    data = data_of(world)

    world.run(mounting(image="db:2"))
    assert (len(data), data_of(world)) == (1, data)


def test_a_node_cannot_make_a_service_mount_another_volume(world: VolumeWorld) -> None:
    world.run(mounting(image="web:1"))
    (task,) = world.running("db")

    status = replace(task.status, state=TaskState.FAILED, named_volumes=(ReplicaVolume("main", DATA, "bank_data"),))
    world.apply(fold(world.snapshot, [Report(task.node_id, task.id, status)], now=world.clock.now()).changes)
    world.settle()
    assert not mounts_of(world.service("db").spec.task_template)


def test_a_new_volume_may_not_hide_the_data_and_both_remedies_work(world: VolumeWorld) -> None:
    world.run(mounting())
    data = data_of(world)
    ((_, name),) = data
    new = replace(LOCAL, target=DATA)

    with pytest.raises(FailedPrecondition, match=f"would start empty: .* is in volume {name}"):
        world.update(mounting(new))
    world.run(mounting(replace(new, source=name)))
    assert data_of(world) == data

    world.remove("db")
    world.run(mounting(new))
    assert [volume for _, volume in data_of(world)] == [new.source]


def test_a_volume_that_has_been_filled_may_take_its_place(world: VolumeWorld) -> None:
    world.run(mounting(), mounting(LOCAL, name="copy", image="web:1"))
    world.remove("copy")

    world.run(mounting(replace(LOCAL, target=DATA)))
    assert [volume for _, volume in data_of(world)] == [LOCAL.source]


def test_an_upgrade_adopts_the_volume_of_a_stopped_service_from_its_last_task(world: VolumeWorld) -> None:
    world.apply([Update(replace(world.snapshot.cluster, format=7))])
    world.run(mounting())
    world.run(mounting(image="db:2"))
    (last,) = world.running("db")
    world.apply(stop_or_start_service(world.snapshot, last.service_id, is_stopped=True).changes)
    world.settle()

    world.migrate()
    world.settle()
    assert [task.id for task in world.tasks("db") if task.keeps_volumes] == [last.id]


PROJECT = {STACK_LABEL: "shop", PROJECT_LABEL: "shop"}
OPTED_OUT = {**PROJECT, IMAGE_VOLUMES_LABEL: "false"}


def test_a_project_keeps_the_volume_of_an_image_that_up_has_not_seen(world: VolumeWorld) -> None:
    world.run(mounting(image="plain:1", labels=PROJECT, replicas=2))
    world.run(mounting(labels=PROJECT, replicas=2))
    data, tasks = data_of(world), world.running("db")
    assert len(data) == 2

    (volume,) = world.service("db").keeps.named_volumes
    world.run(with_replica_volume(mounting(labels=PROJECT, replicas=2), volume))  # as the next `up` sends it
    assert world.running("db") == tasks
    world.run(mounting(image="db:2", labels=PROJECT, replicas=2))
    assert data_of(world) == data


@pytest.mark.parametrize("is_leader_old", [True, False])
def test_up_cannot_replace_an_anonymous_volume_that_the_upgrade_has_yet_to_name(
    world: VolumeWorld, is_leader_old: bool
) -> None:
    world.apply([Update(replace(world.snapshot.cluster, format=7))])
    world.run(mounting(labels=PROJECT))
    if not is_leader_old:
        node = world.snapshot.node(world.nodes_of("db")[0])
        world.apply([Update(replace(node, description=replace(node.description, engine_version="0.7.0")))])
        world.migrate()

    volume = ReplicaVolume("main", DATA, replica_volume_name("db", "", DATA, is_per_node=False))
    with pytest.raises(FailedPrecondition, match=f"would start empty at {DATA}"):
        world.update(with_replica_volume(mounting(labels=PROJECT), volume))
    world.update(mounting(labels=PROJECT, replicas=2))


def test_a_project_that_stops_opting_out_keeps_what_its_task_has(world: VolumeWorld) -> None:
    world.run(mounting(labels=OPTED_OUT))
    (task,) = world.running("db")
    assert not data_of(world)
    with pytest.raises(FailedPrecondition, match="x-keep-image-volumes"):
        world.update(mounting(image="db:2", labels=PROJECT))

    world.run(mounting(labels=PROJECT))
    assert ([each.id for each in world.running("db")], len(data_of(world))) == ([task.id], 1)
    world.run(mounting(labels=OPTED_OUT))
    assert not data_of(world)
