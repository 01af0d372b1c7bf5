"""What the Volumes service lists for users who are limited to stacks."""

from lib.specs.builders import a_node
from lib.worlds.pool_world import PoolWorld, database
from msgspec.structs import replace

from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.features.volumes.api.volumes import list_volumes
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import BackupPolicy, BackupStatus, BackupTarget, ManagedVolume
from pyswarm.proto.v1 import volumes_pb2 as pb


def test_a_scoped_user_sees_neither_other_stacks_volumes_nor_the_causes_of_errors():
    failed = BackupStatus(1.0, error="cannot read bank_db")
    own = ManagedVolume("v1", name="shop_db", node_id="n1", policy=BackupPolicy("offsite"), status=failed)
    other = ManagedVolume("v2", name="bank_db", node_id="n1")
    snapshot = Snapshot.of(a_node("n1"), BackupTarget("offsite"), own, other)
    request = pb.ListManagedVolumesRequest()

    response = list_volumes(snapshot, Rights(UserRole.VIEWER, Scope(("shop",))), request, 100.0, PoolReports())
    assert [volume.name for volume in response.volumes] == ["shop_db"]
    assert "bank" not in str(response)
    assert "cannot read bank_db" in str(list_volumes(snapshot, UNRESTRICTED, request, 100.0, PoolReports()))


def test_a_scoped_user_sees_neither_the_foreign_users_of_a_cluster_volume_nor_its_pools_errors():
    world = PoolWorld()
    world.create(replace(database("shop_db", "bank_db"), name="bank_app"))
    world.until(lambda: world.running("bank_app"))
    world.pools["n1"].error = "cannot read bank_db"
    world.steps()
    rights, request = Rights(UserRole.VIEWER, Scope(("shop",))), pb.ListManagedVolumesRequest()

    response = list_volumes(world.snapshot, rights, request, world.now, world.reports)
    assert [status.state for status in response.cluster_status] == ["unavailable"]
    assert "bank" not in str(response)
