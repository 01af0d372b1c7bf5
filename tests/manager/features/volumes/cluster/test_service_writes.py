"""A service's write creates and configures its cluster volumes, or is refused."""

import pytest
from lib.managers.features import apply_stack
from lib.worlds.cluster_volume_world import PER_SLOT, ClusterVolumeWorld, cluster
from lib.worlds.volume_world import LOCAL, NFS, mounting
from msgspec.structs import replace

from pyswarm.common.specs.storage.volume_options import EXISTING_VOLUME
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.manager.api.access.checks import authorize
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.control.writes import spec_depends_on_others
from pyswarm.manager.core.operations.stacks import remove_stack
from pyswarm.manager.core.volumes.cluster_state import cluster_of
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, PermissionDenied
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import GlobalMode, Mount, ServiceMode, ServiceSpec
from pyswarm.proto.model.states import VolumePolicy
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import BackupPolicy, BackupTarget, ManagedVolume, PoolAction
from pyswarm.proto.v1 import types_pb2

EXISTING = replace(LOCAL, volume=EXISTING_VOLUME)


def in_stack(mount: Mount) -> ServiceSpec:
    return replace(mounting(mount, name="shop_db"), labels={STACK_LABEL: "shop"})


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (replace(mounting(cluster()), mode=ServiceMode(global_mode=GlobalMode())), "a global service"),
        (replace(mounting(cluster()), volume_policy=VolumePolicy.EMPTY), "policy `empty`"),
        (mounting(cluster(), replicas=2), "2 tasks would share"),
        (mounting(cluster(PER_SLOT), replicas=501), "would each get"),
        (mounting(cluster("")), "needs a name"),
        (mounting(cluster("pg-{{.Node.ID}}")), "would change with the task"),
        (mounting(cluster(standby="1m"), cluster(target="/b", standby="2m")), "different options"),
        (mounting(cluster(failover="auto")), "failover: auto is not supported"),
        (mounting(cluster(max_loss="1m")), "max-loss is not supported"),
        (mounting(cluster(sharing="all")), "sharing: all is not supported"),
        (mounting(cluster(size="1G")), "'size' is unknown"),
        (mounting(cluster(standby="5s")), "too short"),
        (mounting(cluster(standby="soon")), "not a duration"),
        (mounting(cluster(limit_bytes="50")), "only 50B"),
        (mounting(cluster(limit_bytes="1G", required_bytes="2G")), "more than limit-bytes"),
        (mounting(cluster(availability="off")), "availability is 'off'"),
        (mounting(cluster(backup="a\nb")), "invalid value"),
    ],
)
def test_invalid_specs_are_refused(spec: ServiceSpec, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        validate_service_spec(spec)


@pytest.mark.parametrize(
    ("earlier", "spec", "message"),
    [
        ([], mounting(EXISTING), "pg does not exist"),
        ([], mounting(cluster(backup="offsite")), "target offsite"),
        ([], mounting(cluster(standby="1m"), cluster("wal", "/wal")), "differ in standby"),
        ([mounting(cluster())], mounting(EXISTING, name="other"), "by services db, other"),
        ([mounting(cluster())], mounting(LOCAL), "another driver by service db"),
        ([mounting(LOCAL, name="other")], mounting(cluster()), "another driver by service other"),
        ([mounting(LOCAL, replicas=2)], mounting(cluster()), "n1 and n2 each have data"),
        ([mounting(LOCAL, on="n3")], mounting(cluster()), "n3, which cannot have cluster volumes"),
        ([mounting(LOCAL, on="n1")], mounting(cluster(), on="n2"), "constraints exclude"),
        ([mounting(NFS)], mounting(cluster()), "another driver, or options"),
        ([mounting(cluster(PER_SLOT), replicas=2)], mounting(cluster("pg-1"), cluster("pg-2", "/b")), "are on nodes"),
    ],
)
def test_specs_that_contradict_the_cluster_are_refused(
    earlier: list[ServiceSpec], spec: ServiceSpec, message: str
) -> None:
    world = ClusterVolumeWorld(without_pool=("n3",))
    world.run(*earlier)
    with pytest.raises(FailedPrecondition, match=message):
        world.run(spec)


def test_writes_with_cluster_volumes_are_serialized() -> None:
    assert spec_depends_on_others(to_message(mounting(cluster()), types_pb2.ServiceSpec))
    assert not spec_depends_on_others(to_message(mounting(LOCAL), types_pb2.ServiceSpec))


def test_changed_options_reach_the_volume_without_a_restart() -> None:
    world = ClusterVolumeWorld()
    world.apply([Create(BackupTarget("offsite"))])
    world.run(mounting(cluster(standby="1m", limit_bytes="1G")))
    tasks = world.running("db")
    world.run(mounting(cluster(backup="offsite", limit_bytes="2G")))
    assert world.running("db") == tasks
    assert world.options() == {"backup": "offsite", "limit-bytes": "2G"}
    assert world.volume().policy.target == "offsite"
    assert [job.action for job in cluster_of(world.volume()).pending_jobs] == [PoolAction.CONFIGURE]


def test_a_new_image_does_not_undo_a_volume_update() -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster(limit_bytes="1G")))
    world.change_volume(options={"limit-bytes": "5G", "standby": "1m"})
    world.run(mounting(cluster(limit_bytes="1G"), image="db:2"))
    assert world.options() == {"limit-bytes": "5G", "standby": "1m"}


def test_a_converted_volume_keeps_its_repository_and_backup_policy() -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(LOCAL))
    world.apply([Create(ManagedVolume("v1", name="pg", node_id="n1", policy=BackupPolicy("offsite")))])
    world.run(mounting(cluster()))
    assert (world.volume().id, world.options()) == ("v1", {"backup": "offsite"})


def test_a_failed_conversion_can_be_taken_back() -> None:
    world = ClusterVolumeWorld()
    world.failing_nodes = {"n2"}
    world.run(mounting(LOCAL, on="n2"))
    world.run(mounting(cluster()))
    world.run(mounting(LOCAL))
    assert world.nodes_of("db") == ["n2"]
    assert not world.snapshot.count("volume")


def test_a_stack_creates_its_volume_and_never_removes_it() -> None:
    world = ClusterVolumeWorld()
    for expected in ([("pg", "created")], []):
        plan, outcome = apply_stack(world.snapshot, "shop", [in_stack(cluster())], prune=True, new_id=world.new_id)
        assert [(each.name, each.action) for each in outcome if each.kind == "volume"] == expected
        world.apply(plan.changes)
        world.settle()
        assert world.nodes_of("shop_db") == ["n1"]
        world.apply(remove_stack(world.snapshot, "shop")[0].changes)
    assert not world.has_overlapped


def test_an_operator_may_deploy_cluster_volumes_of_own_stacks_but_not_their_backups() -> None:
    world, rights = ClusterVolumeWorld(), Rights(UserRole.OPERATOR, Scope(("shop",)))
    world.apply([Create(BackupTarget("offsite"))])

    def deploy(mount: Mount) -> None:
        plan, _ = apply_stack(world.snapshot, "shop", [in_stack(mount)], prune=False, new_id=world.new_id)
        authorize(rights, world.snapshot, plan.changes)
        world.apply(plan.changes)

    deploy(cluster("shop_pg", standby="1m"))
    with pytest.raises(PermissionDenied, match="outside your stacks"):
        deploy(cluster("wiki_pg"))
    with pytest.raises(PermissionDenied, match="controls backups"):
        deploy(cluster("shop_pg", backup="offsite"))
    with pytest.raises(PermissionDenied):
        authorize(rights, world.snapshot, [Update(world.volume("shop_pg"))])
