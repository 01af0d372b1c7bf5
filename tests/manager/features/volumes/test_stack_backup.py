"""A backup of a whole stack, and what an operator may back up."""

from typing import Any

import pytest
from lib.managers.access_api import SHOP_OPERATOR, AccessApi, label_of
from lib.specs.builders import FakeClock
from lib.worlds.pool_world import PoolWorld, database
from lib.worlds.volume_world import BIND, LOCAL, NFS, OperationWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.core.isolation import no_isolation
from pyswarm.manager.core.ownership.volume_owners import record_owners
from pyswarm.manager.core.tasks.deferred_defaults import BACKUPS
from pyswarm.manager.features.volumes.api.volumes import VolumesServicer
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.health import FIRST_BACKUP_DELAY_SECONDS
from pyswarm.manager.features.volumes.policies import policy_changes
from pyswarm.manager.features.volumes.schedule import plan_schedule
from pyswarm.manager.features.volumes.transitions import unfinished_operations
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.kinds import KINDS
from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied
from pyswarm.proto.model.spec import Mount, ServiceSpec, VolumeSpec
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.v1 import volumes_pb2 as pb

TARGET = BackupTarget("offsite", url="/offsite", key="00" * 32)


def volume(name: str, **labels: str) -> Mount:
    return replace(LOCAL, source=name, target=f"/{name}", volume=VolumeSpec(labels=labels) if labels else None)


def service(name: str, *mounts: Mount) -> ServiceSpec:
    return replace(mounting(*mounts, name=name), labels=label_of(name))


def running(*specs: ServiceSpec) -> OperationWorld:
    world = OperationWorld()
    world.apply([Create(TARGET)])
    world.run(*specs)
    world.apply(record_owners(world.snapshot, tuple(world.snapshot.services())).changes)
    return world


class Api:
    """The Volumes service on a copy of a world's state, called by the operator of stack shop."""

    def __init__(self, access: AccessApi) -> None:
        self.access = access
        parts = {"store": access.store, "writer": access.writer, "consensus": access.consensus}
        self.volumes = VolumesServicer(pools=PoolReports(), clock=FakeClock(), **parts)

    @classmethod
    async def of(cls, world: OperationWorld | PoolWorld) -> "Api":
        access = AccessApi()
        access.act_as(None)
        objects = (each for kind in KINDS for each in world.snapshot.all(kind.record))
        await access.writer.write([Create(replace(each, version=0)) for each in objects])
        access.act_as(SHOP_OPERATOR)
        return cls(access)

    async def back_up_stack(self, stack: str = "shop", **fields: Any) -> pb.StackBackup:
        return await self.volumes.BackupStack(pb.BackupStackRequest(stack=stack, **fields), None)

    async def back_up(self, name: str) -> pb.VolumeOperation:
        return await self.volumes.BackupVolume(pb.BackupVolumeRequest(volume=pb.VolumeSelector(name=name)), None)

    def started(self) -> list[list[str]]:
        operations = unfinished_operations(self.access.store.view)
        return sorted([part.name for part in operation.volumes] for operation in operations)


async def test_an_operator_backs_up_each_set_of_the_stack_as_predicted_and_can_follow_it() -> None:
    db, web = service("shop_db", volume("shop_data"), volume("shop_log")), service("shop_web", volume("shop_files"))
    api = await Api.of(running(db, web, service("blog_db", volume("blog_data"))))

    predicted = await api.back_up_stack(dry_run=True)
    assert not api.started()
    assert [(each.target, *each.paused_services) for each in predicted.sets] == [
        ("offsite", "shop_db"),
        ("offsite", "shop_web"),
    ]

    backup = await api.back_up_stack()
    assert api.started() == [["shop_data", "shop_log"], ["shop_files"]]
    for each in backup.sets:
        assert (await api.volumes.GetVolumeOperation(pb.VolumeOperationId(id=each.operation_id), None)).volumes
        each.operation_id = ""
    assert backup == predicted


async def test_cluster_volumes_are_included() -> None:
    world = PoolWorld()
    world.create(replace(database("shop_data"), name="shop_db", labels=label_of("shop_db")))
    world.until(lambda: world.running("shop_db"))
    api = await Api.of(world)
    await api.back_up_stack()
    assert api.started() == [["shop_data"]]


async def test_data_that_is_not_covered_is_named() -> None:
    cache = service("shop_cache", volume("shop_cache", **{"com.pyswarm.backup": "off"}))
    others = service("shop_web", replace(NFS, source="shop_nfs", target="/nfs"), BIND)
    api = await Api.of(running(service("shop_db", volume("shop_data")), cache, others))
    api.access.act_as(None)
    left_out = " ".join((await api.back_up_stack()).left_out)
    assert api.started() == [["shop_data"]]
    assert all(text in left_out for text in ("shop_cache has opted out", "shop_nfs has a driver", BIND.source))


async def test_a_busy_set_is_reported_and_does_not_hold_up_the_others() -> None:
    api = await Api.of(running(service("shop_db", volume("shop_data")), service("shop_web", volume("shop_files"))))
    await api.back_up("shop_data")
    busy, other = (await api.back_up_stack()).sets
    assert ("in progress" in busy.error, busy.operation_id, other.error) == (True, "", "")
    assert api.started() == [["shop_data"], ["shop_files"]]


async def test_a_default_backup_gives_way_to_the_operators() -> None:
    world = running(service("shop_db", volume("shop_data")))
    world.apply(policy_changes(world.snapshot, now=world.clock.now(), isolate=no_isolation).changes)
    world.clock.advance(FIRST_BACKUP_DELAY_SECONDS + 86400)
    world.apply(
        plan_schedule(world.snapshot, now=world.clock.now(), new_id=lambda: "due", isolate=no_isolation).changes
    )
    api = await Api.of(world)
    assert api.started() == [["shop_data"]]
    (only,) = (await api.back_up_stack()).sets
    assert [operation.id for operation in unfinished_operations(api.access.store.view)] == [only.operation_id]


async def test_only_an_admin_makes_backups_that_would_never_expire() -> None:
    api = await Api.of(running(service("shop_db", volume("shop_cache", **{"com.pyswarm.backup": "off"}))))
    with pytest.raises(PermissionDenied, match="has no backup policy"):
        await api.back_up("shop_cache")
    api.access.act_as(None)
    await api.back_up("shop_cache")
    assert api.started() == [["shop_cache"]]


async def test_an_operators_backup_of_a_stack_skips_a_service_that_has_yet_to_get_the_default_policy() -> None:
    world = running(service("shop_db", volume("shop_data")))
    world.apply([Update(replace(world.snapshot.service_by_name("shop_db"), deferred_defaults=(BACKUPS,)))])
    api = await Api.of(world)
    assert "has no backup policy" in (await api.back_up_stack()).sets[0].error
    assert not api.started()


async def test_an_operator_pauses_nothing_outside_the_scope_or_that_needs_an_admin() -> None:
    elevated = service("shop_agent", volume("shop_keys"), BIND)
    api = await Api.of(running(service("blog_db", volume("blog_data")), elevated))
    for name in ("blog_data", "blog_unknown", "shop_keys"):
        with pytest.raises(PermissionDenied):
            await api.back_up(name)
    with pytest.raises(NotFound, match="no such stack"):
        await api.back_up_stack("blog")
    with pytest.raises(PermissionDenied, match="target"):
        await api.back_up_stack(target="offsite")
    assert "only an admin" in (await api.back_up_stack()).sets[0].error
    assert not api.started()

    api.access.act_as(None)
    foreign = await api.back_up("blog_data")
    api.access.act_as(SHOP_OPERATOR)
    with pytest.raises(NotFound):
        await api.volumes.GetVolumeOperation(pb.VolumeOperationId(id=foreign.id), None)


async def test_a_stack_without_data_is_no_success() -> None:
    api = await Api.of(running(service("shop_web")))
    with pytest.raises(FailedPrecondition, match="no volume to back up"):
        await api.back_up_stack()
