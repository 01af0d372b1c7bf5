"""The job of `compose run` runs at most once, stays out of its stack's deployments, and is removed in the end."""

import pytest
from lib.managers.features import apply_stack
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.specs.content_policy import ContentPolicy
from pyswarm.common.specs.storage.backup_labels import KEEP_LABEL, TARGET_LABEL
from pyswarm.manager.core.orchestrator import jobs
from pyswarm.manager.core.volumes import location_draft
from pyswarm.manager.features.volumes.policies import labelled_volumes
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import STACK_LABEL, Service
from pyswarm.proto.model.spec import (
    ContainerSpec,
    Dependency,
    EndpointSpec,
    Mount,
    OneOff,
    PortConfig,
    ReplicatedJob,
    SecretSpec,
    ServiceSpec,
    VolumeSpec,
)
from pyswarm.proto.model.states import MountType

LABELS = {STACK_LABEL: "shop"}
WEB = replace(a_service_spec("shop_web"), labels=LABELS)


def one_off(name: str = "shop_run", *, auto_remove: bool = False, mounts: tuple[Mount, ...] = ()) -> ServiceSpec:
    spec = a_service_spec(name, job=ReplicatedJob(), container=ContainerSpec("web:1", mounts=mounts))
    task = replace(spec.task_template, one_off=OneOff("shop_web", auto_remove=auto_remove))
    return replace(spec, labels=LABELS, task_template=task)


def world_of(nodes: int) -> World:
    world = World(nodes=nodes)
    for node in list(world.snapshot.nodes()):
        features = (*node.description.features, "one-off-tasks")
        world.apply([Update(replace(node, description=replace(node.description, features=features)))])
    return world


def deploy(world: World, spec: ServiceSpec, *, prune: bool = False, password: bytes = b"1") -> None:
    plan, _ = apply_stack(
        world.snapshot,
        "shop",
        [spec],
        payloads=[SecretSpec("shop_password", LABELS, password)],
        policy=ContentPolicy(rotated_secrets=frozenset({"shop_password"})),
        prune=prune,
        new_id=world.new_id,
        hooks=(),
    )
    world.apply(plan.changes)


def pass_time(world: World, seconds: float) -> None:
    end = world.clock.now() + seconds
    while (before := world.clock.now()) < end:
        if world.round(not_after=end) is None or world.clock.now() == before:
            world.clock.advance(end - before)


def test_it_changes_no_deployment_or_secret_and_is_no_orphan():
    world = world_of(1)
    deploy(world, WEB)
    record = world.snapshot.stack("shop")
    deploy(world, one_off(), password=b"2")
    assert world.snapshot.stack("shop") == record
    assert [secret.spec.data for secret in world.snapshot.secrets_named("shop_password")] == [b"1"]
    deploy(world, WEB, prune=True)
    assert world.snapshot.service_by_name("shop_run") is not None
    with pytest.raises(AlreadyExists):
        deploy(world, one_off())


def test_neither_a_drain_nor_an_update_runs_it_again():
    world, spec = world_of(2), one_off()
    world.create(spec)
    world.round()
    (task,) = world.tasks("shop_run")
    assert task.node_id
    world.drain(task.node_id)
    pass_time(world, 100)
    world.update(replace(spec, task_template=replace(spec.task_template, force_update=1)))
    pass_time(world, 100)
    assert [other.id for other in world.tasks("shop_run")] == [task.id]


@pytest.mark.parametrize(
    ("nodes", "auto_remove", "seconds"),
    [
        (1, True, jobs.ONE_OFF_REMOVAL_SECONDS),
        (1, False, jobs.ONE_OFF_KEPT_SECONDS),
        (0, False, jobs.ONE_OFF_START_SECONDS),
    ],
)
def test_it_is_removed_after_it_has_ended_or_if_it_never_starts(nodes: int, auto_remove: bool, seconds: float):
    world = world_of(nodes)
    world.create(one_off(auto_remove=auto_remove))
    pass_time(world, seconds - 1)
    assert world.snapshot.service_by_name("shop_run") is not None
    pass_time(world, 50)
    assert world.snapshot.service_by_name("shop_run") is None


def test_the_record_of_a_volume_does_not_grow_with_each_run(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(location_draft, "REMOVED_SERVICES_MAX", 1)
    world = world_of(2)
    for name in ("shop_first", "shop_second", "shop_third"):
        world.create(one_off(name, auto_remove=True, mounts=(Mount(MountType.VOLUME, "shop_data", "/data"),)))
        pass_time(world, 200)
    (location,) = world.snapshot.all(DataLocation)
    assert [use.service_name for use in location.uses] == ["shop_second", "shop_third"]


def test_the_remedy_for_a_lost_data_node_names_the_service_which_outlives_the_job():
    world, data = world_of(2), (Mount(MountType.VOLUME, "shop_data", "/data"),)
    world.create(replace(a_service_spec("shop_web", container=ContainerSpec("web:1", mounts=data)), labels=LABELS))
    world.settle()
    world.kill(world.running("shop_web")[0].node_id)
    world.settle()
    world.create(one_off(mounts=data))
    pass_time(world, 20)
    (task,) = world.tasks("shop_run")
    assert "`pyswarm why shop_web` lists the ways" in task.status.err


def test_it_is_removed_if_its_dependency_never_comes():
    world = world_of(1)
    world.create(replace(one_off(), depends_on=(Dependency("shop_db"),)))
    pass_time(world, jobs.ONE_OFF_START_SECONDS + 50)
    assert world.snapshot.service_by_name("shop_run") is None


def test_its_ports_are_free_once_it_has_ended():
    world, endpoint = world_of(1), EndpointSpec(ports=(PortConfig(target_port=80, published_port=8080),))
    deploy(world, replace(one_off(), endpoint_spec=endpoint))
    pass_time(world, 200)
    deploy(world, replace(WEB, endpoint_spec=endpoint))
    assert [port.published_port for port in world.service("shop_web").ports] == [8080]


def test_it_does_not_change_the_backups_of_a_deployed_volume():
    def backed_up(keep: str) -> tuple[Mount, ...]:
        labels = {TARGET_LABEL: "offsite", KEEP_LABEL: keep}
        return (Mount(MountType.VOLUME, "shop_data", "/data", volume=VolumeSpec(labels=labels)),)

    service = a_service_spec("shop_web", container=ContainerSpec("web:1", mounts=backed_up("last=30")))
    specs = (service, one_off("shop_admin-run-1", mounts=backed_up("last=1")))
    snapshot = Snapshot.of(*(Service(spec.name, spec=spec) for spec in specs))
    assert labelled_volumes(snapshot)["shop_data"].policy.keep == "last=30"
