"""The cluster's first backup target covers the volumes of services."""

from functools import partial

import pytest
from lib.worlds.pool_world import PoolWorld, database
from lib.worlds.volume_world import BIND, LOCAL, NFS, PLUGIN, OperationWorld, mounting
from msgspec.structs import replace

from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.manager.api.access.elevation import elevations
from pyswarm.manager.core.isolation import no_isolation
from pyswarm.manager.core.tasks.deferred_defaults import BACKUPS, METADATA, noticeable_defaults
from pyswarm.manager.features.alerts.predicates.volumes import volume_alerts
from pyswarm.manager.features.backups.targets import remove_target
from pyswarm.manager.features.volumes import requests
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.health import FIRST_BACKUP_DELAY_SECONDS, next_backup_at
from pyswarm.manager.features.volumes.jobs import jobs_on
from pyswarm.manager.features.volumes.lookup import one_volume
from pyswarm.manager.features.volumes.policies import policy_changes
from pyswarm.manager.features.volumes.preemption import preempting
from pyswarm.manager.features.volumes.results import apply_result
from pyswarm.manager.features.volumes.schedule import plan_schedule
from pyswarm.manager.features.volumes.transitions import unfinished_operations
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL
from pyswarm.proto.model.spec import GlobalMode, Mount, ServiceMode, ServiceSpec, VolumeSpec
from pyswarm.proto.model.volumes import Backup, BackupStatus, BackupTarget, ManagedVolume, OperationKind
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJobResult

OFF = {"com.pyswarm.backup": "off"}
RENAMED = {PROJECT_LABEL: "shop", STACK_LABEL: "shop-2"}


@pytest.fixture
def world() -> OperationWorld:
    world = OperationWorld()
    for name in ("offsite", "another"):
        world.apply([Create(BackupTarget(name, url=f"/{name}", key="00" * 32))])
        world.clock.advance(1)
    return world


def labelled(labels: dict[str, str]) -> Mount:
    return replace(LOCAL, volume=VolumeSpec(labels=labels))


def targets(world: OperationWorld) -> list[tuple[str, str]]:
    """Let the policies follow the services, and return the name and target of each volume that has one."""
    now = world.clock.now()
    world.apply(policy_changes(world.snapshot, now=now, isolate=no_isolation).changes)
    assert not policy_changes(world.snapshot, now=now, isolate=no_isolation).changes
    return sorted((vol.name, vol.policy.target) for vol in world.snapshot.all(ManagedVolume) if vol.policy.target)


def alerts(world: OperationWorld) -> list[str]:
    findings = volume_alerts(world.snapshot, PoolReports(), now=world.clock.now())
    return [finding.rule for finding in findings if isinstance(finding, Alert)]


def set_policy(world: OperationWorld | PoolWorld, **fields: str) -> None:
    volume = one_volume(world.snapshot, "pg", "")
    world.apply(requests.set_policy(world.snapshot, volume, fields, now=world.clock.now()).changes)


def pretend_backups(world: OperationWorld) -> None:
    backups = (Backup("abc", "offsite"),)
    world.apply([Update(replace(volume, backups=backups)) for volume in world.snapshot.all(ManagedVolume)])


def as_of_last_release(world: OperationWorld) -> None:
    world.apply([Update(replace(world.snapshot.cluster, format=7))])


def test_the_first_target_covers_later_volumes_of_every_slot(world: OperationWorld) -> None:
    world.run(mounting(LOCAL), mounting(replace(LOCAL, source="q{{.Task.Slot}}"), name="queue", replicas=2))
    assert targets(world) == [("pg", "offsite"), ("q1", "offsite"), ("q2", "offsite")]


@pytest.mark.parametrize(
    ("spec", "is_covered"),
    [
        (mounting(labelled(OFF)), False),
        (mounting(labelled({"pyswarm.backup": ""})), False),
        (replace(mounting(LOCAL), labels=OFF), False),
        (replace(mounting(labelled({"com.pyswarm.backup": "on"})), labels=OFF), True),
        (replace(mounting(LOCAL), labels=RENAMED), True),
        (replace(mounting(LOCAL), labels={**RENAMED, **OFF}), False),
        (replace(mounting(LOCAL), labels={PROJECT_LABEL: "shop", STACK_LABEL: "shop"}), True),
        (mounting(NFS), False),
        (mounting(PLUGIN), False),
        (mounting(BIND), False),
        (mounting(replace(LOCAL, source="{{.Task.ID}}")), False),
    ],
)
def test_which_volumes_are_covered(world: OperationWorld, spec: ServiceSpec, is_covered: bool) -> None:
    world.run(spec)
    assert world.running("db")
    assert bool(targets(world)) == is_covered
    assert alerts(world) == []


def test_one_service_cannot_turn_off_the_backups_of_another(world: OperationWorld) -> None:
    world.run(mounting(LOCAL))
    world.run(mounting(replace(labelled(OFF), read_only=True), name="a-reader"))
    assert targets(world) == [("pg", "offsite")]


def test_an_operator_may_opt_out_and_a_misspelt_value_is_refused() -> None:
    assert elevations(replace(mounting(labelled(OFF)), labels=OFF)) == []
    wrong = {"com.pyswarm.backup": "false"}
    for spec in (mounting(labelled(wrong)), replace(mounting(LOCAL), labels=wrong)):
        with pytest.raises(InvalidArgument, match="unknown value"):
            validate_service_spec(spec)


def test_a_chosen_policy_comes_before_the_default(world: OperationWorld) -> None:
    world.run(mounting(LOCAL))
    targets(world)
    set_policy(world, target="")
    assert targets(world) == []
    set_policy(world, target="another")
    assert targets(world) == [("pg", "another")]
    set_policy(world, target="")
    world.run(mounting(labelled({"pyswarm.backup": "another"})))
    assert targets(world) == [("pg", "another")]


def test_choosing_the_default_target_starts_a_backup_as_choosing_any_other_does(world: OperationWorld) -> None:
    world.run(mounting(LOCAL))
    targets(world)
    (volume,) = world.snapshot.all(ManagedVolume)
    world.apply([Update(replace(volume, status=BackupStatus(world.clock.now(), world.clock.now())))])
    world.clock.advance(1)
    set_policy(world, target="offsite")
    assert next_backup_at(one_volume(world.snapshot, "pg", "")) == world.clock.now() + FIRST_BACKUP_DELAY_SECONDS


def test_the_default_passes_to_the_next_target_and_ends_with_the_last(world: OperationWorld) -> None:
    world.run(mounting(LOCAL))
    targets(world)
    world.apply(remove_target(world.snapshot, "offsite").changes)
    assert alerts(world) == []
    assert targets(world) == [("pg", "another")]
    world.apply(remove_target(world.snapshot, "another").changes)
    assert targets(world) == []


def test_a_node_that_cannot_make_backups_gets_no_policy(world: OperationWorld) -> None:
    nodes = list(world.snapshot.nodes())
    world.apply([Update(replace(node, description=replace(node.description, features=()))) for node in nodes])
    world.run(mounting(LOCAL))
    assert targets(world) == []


def test_a_volume_that_its_node_mounts_from_elsewhere_is_left_out_without_an_alert(world: OperationWorld) -> None:
    world.run(mounting(LOCAL, replace(LOCAL, source="wal", target="/wal")))
    targets(world)
    world.clock.advance(60)
    world.apply(plan_schedule(world.snapshot, now=world.clock.now(), new_id=world.new_id).changes)

    (node_id,) = world.nodes_of("db")
    (job,) = jobs_on(world.snapshot, node_id)
    result = VolumeJobResult(job_id=job.id, error="not a plain local volume", mounted_volumes=["pg"])
    world.apply(apply_result(world.snapshot, node_id, result, now=world.clock.now()).changes)
    assert targets(world) == [("wal", "offsite")]
    assert alerts(world) == []

    world.apply(plan_schedule(world.snapshot, now=world.clock.now(), new_id=world.new_id).changes)
    (job,) = jobs_on(world.snapshot, node_id)
    assert [volume.name for volume in job.volumes] == ["wal"]


def test_a_removed_node_raises_alerts_only_for_data_that_a_replica_needs(world: OperationWorld) -> None:
    agent = replace(mounting(replace(LOCAL, source="cache"), name="agent"), mode=ServiceMode(global_mode=GlobalMode()))
    world.run(agent, mounting(replace(LOCAL, source="old"), name="old", on="n1"), mounting(LOCAL, on="n2"))
    assert len(targets(world)) == 5
    pretend_backups(world)
    world.remove("old")
    world.remove_node("n1")
    world.settle()
    assert len(targets(world)) == 3
    assert alerts(world) == []

    world.remove_node("n2")
    assert ("pg", "offsite") in targets(world)
    assert alerts(world) == ["PyswarmVolumeDataLost"]


def test_an_upgraded_cluster_with_a_target_waits_for_each_services_next_deploy(world: OperationWorld) -> None:
    chosen = replace(labelled({"pyswarm.backup": "another"}), source="chosen")
    world.run(mounting(LOCAL), mounting(chosen, name="chosen"))
    as_of_last_release(world)
    assert targets(world) == [("chosen", "another")]
    world.migrate()
    assert targets(world) == [("chosen", "another")]
    assert [BACKUPS in noticeable_defaults(world.service(name)) for name in ("db", "chosen")] == [True, False]

    world.run(mounting(LOCAL, image="db:2"))
    assert targets(world) == [("chosen", "another"), ("pg", "offsite")]


def test_anonymous_volumes_that_the_upgrade_names_wait_for_the_next_deploy_too(world: OperationWorld) -> None:
    world.run(mounting())
    as_of_last_release(world)
    world.migrate()
    assert noticeable_defaults(world.service("db")) == [METADATA]

    world.image_volumes = {"db:1": ("/var/lib/db",)}
    world.settle()
    assert (targets(world), noticeable_defaults(world.service("db"))) == ([], [BACKUPS, METADATA])


def start_backup(world: OperationWorld) -> None:
    world.run(mounting(LOCAL))
    targets(world)
    world.clock.advance(60)
    world.apply(plan_schedule(world.snapshot, now=world.clock.now(), new_id=world.new_id).changes)
    assert [operation.kind for operation in unfinished_operations(world.snapshot)] == [OperationKind.BACKUP]


def test_a_default_backup_gives_way_to_a_request_without_an_alert(world: OperationWorld) -> None:
    start_backup(world)
    volume, now = one_volume(world.snapshot, "pg", ""), world.clock.now()
    move = partial(requests.move, volume=volume, to_node="", now=now, new_id=world.new_id)
    world.apply(preempting(world.snapshot, volume, move, now=now).changes)
    assert [operation.kind for operation in unfinished_operations(world.snapshot)] == [OperationKind.MOVE]
    assert alerts(world) == []


def test_a_default_backup_ends_with_its_service_and_leaves_no_record(world: OperationWorld) -> None:
    start_backup(world)
    world.remove("db")
    while world.apply(plan_schedule(world.snapshot, now=world.clock.now(), new_id=world.new_id).changes):
        pass
    assert (list(unfinished_operations(world.snapshot)), world.snapshot.count("volume")) == ([], 0)


def test_a_target_that_is_created_after_the_upgrade_covers_the_running_services() -> None:
    world = OperationWorld()
    world.run(mounting(LOCAL))
    as_of_last_release(world)
    world.migrate()
    world.apply([Create(BackupTarget("offsite"))])
    assert targets(world) == [("pg", "offsite")]


def test_a_cluster_volume_is_backed_up_until_it_is_turned_off() -> None:
    world = PoolWorld()
    world.apply([Create(BackupTarget("first", url="/first", key="00" * 32))])
    world.apply(remove_target(world.snapshot, "offsite").changes)
    world.create(replace(database("pg"), labels={}))
    world.until(lambda: world.volume().backups)
    assert world.volume().backups[0].target == "first"

    set_policy(world, target="")
    world.steps()
    assert not world.volume().policy.target
