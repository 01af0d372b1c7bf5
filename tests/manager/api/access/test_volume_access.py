"""Which volumes an operator may mount and see: their recorded owner and their other users count before their name."""

from typing import Any

import pytest
from lib.managers.access_api import SHOP_OPERATOR, AccessApi, in_stack, label_of
from lib.specs.builders import a_location, a_service_spec, a_task
from lib.specs.elevated import container, port, volume
from msgspec.structs import replace

from pyswarm.common.specs.storage.single_node_labels import SINGLE_NODE_LABEL
from pyswarm.manager.api.access.rights import rights_of
from pyswarm.manager.api.access.view import view_of
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import SecretReference, SecretSpec, ServiceSpec, VolumeSpec
from pyswarm.proto.model.users import User
from pyswarm.proto.model.volumes import BackupTarget, ClusterVolume, ManagedVolume
from pyswarm.proto.v1 import control_pb2 as pb

WEB = in_stack("shop_web")
ROOTS = volume("shop_admin_data")(a_service_spec("shop_admin"))
with_blogs_key = container(secrets=(SecretReference(secret_name="blog_key"),))
ALICE = rights_of(User("alice", spec=SHOP_OPERATOR))


async def remove_stack(api: AccessApi, name: str) -> None:
    await api.control.RemoveStack(pb.RemoveStackRequest(name=name), None)


async def refusal(api: AccessApi, spec: ServiceSpec) -> str:
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied) as caught:
        await api.create(spec)
    return caught.value.message


def a_cluster_volume(name: str, **of_cluster: Any) -> ManagedVolume:
    return ManagedVolume(name, name=name, cluster=ClusterVolume(**of_cluster))


@pytest.mark.parametrize("restricted", [with_blogs_key, port(443)])
async def test_the_volume_of_a_service_that_an_admin_gave_more_cannot_be_mounted(restricted: Any) -> None:
    api = await AccessApi.start()
    await api.create_secret("blog_key")
    await api.create(restricted(volume("shop_scripts")(in_stack("shop_job"))))
    await api.record_volume_owners()
    web = replace(WEB, labels={**WEB.labels, SINGLE_NODE_LABEL: "false"})
    assert "service shop_job uses the volume shop_scripts" in await refusal(api, volume("shop_scripts")(web))
    await api.create(volume("shop_other")(WEB))


async def test_a_volume_stays_closed_while_restricted_tasks_of_a_removed_service_use_it() -> None:
    api = await AccessApi.start()
    await api.create_secret("blog_key")
    await api.create(with_blogs_key(volume("shop_scripts")(in_stack("shop_job"))))
    await api.writer.write((Create(a_task(service=api.service("shop_job"), node="n1", version=0)),))
    await api.remove("shop_job")
    assert "uses the volume shop_scripts" in await refusal(api, volume("shop_scripts")(WEB))


async def test_the_credentials_of_a_backup_target_cannot_be_replaced_by_an_operator() -> None:
    api = await AccessApi.start()
    await api.create_secret("shop_s3")
    await api.writer.write((Create(BackupTarget("offsite", credentials_secret="shop_s3")),))
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied, match="a backup target uses it"):
        await api.rotate("shop_s3")


@pytest.mark.parametrize("source", ["shop_admin_data", "shop_admin_{{.Node.Hostname}}", 'shop_{{"admin_data"}}'])
async def test_the_volume_of_a_service_outside_any_stack_stays_closed_after_its_removal(source: str) -> None:
    api = await AccessApi.start()
    await api.create(ROOTS)
    assert "a service outside your stacks uses" in await refusal(api, volume(source, read_only=True)(WEB))
    await api.record_volume_owners()
    api.act_as(None)
    await api.remove("shop_admin")
    await api.record_volume_owners()
    assert "does not belong to your stacks" in await refusal(api, volume(source, read_only=True)(WEB))


async def test_the_volumes_of_a_removed_stack_stay_its_own_and_hidden() -> None:
    api = await AccessApi.start()
    spec = replace(WEB, name="shop_admin_db", labels={STACK_LABEL: "shop_admin"})
    await api.deploy("shop_admin", volume("shop_admin_data-{{.Task.Slot}}")(spec))
    await api.record_volume_owners()
    await remove_stack(api, "shop_admin")
    await api.writer.write([Create(a_cluster_volume(name)) for name in ("shop_admin_data-1", "shop_new_data")])
    web = volume("shop_admin_data-1", volume=VolumeSpec(driver="cluster"))(WEB)
    assert "does not belong to your stacks" in await refusal(api, web)
    assert [each.name for each in view_of(api.store.view, ALICE).all(ManagedVolume)] == ["shop_new_data"]


async def test_a_stack_is_removed_and_deployed_again_with_its_volumes_while_its_tasks_stop() -> None:
    api = await AccessApi.start()
    key = container(secrets=(SecretReference(secret_name="shop_key"),))
    stack = (key(volume("shop_db_data")(in_stack("shop_db"))), SecretSpec("shop_key", label_of("shop"), b"content"))
    api.act_as(SHOP_OPERATOR)
    await api.deploy("shop", *stack)
    api.act_as(None)
    task = a_task(service=api.service("shop_db"), node="n1", version=0)
    await api.writer.write((Create(task), Create(a_location("shop_db_data", service="shop_db"))))
    await api.create(volume("shop_db_data")(a_service_spec("backup")))
    await api.record_volume_owners()
    for _ in range(2):
        api.act_as(SHOP_OPERATOR)
        await remove_stack(api, "shop")
        await api.record_volume_owners()
        await api.deploy("shop", *stack)
        await api.record_volume_owners()


async def test_a_volume_that_an_admin_used_after_its_stack_left_it_is_closed_until_that_service_is_gone() -> None:
    api = await AccessApi.start()
    await api.create(volume("shop_data")(WEB))
    await api.record_volume_owners()
    await api.remove("shop_web")
    await api.create(volume("shop_data")(a_service_spec("restore")))
    await api.record_volume_owners()
    assert "a service outside your stacks uses" in await refusal(api, volume("shop_data")(WEB))
    api.act_as(None)
    await api.remove("restore")
    api.act_as(SHOP_OPERATOR)
    await api.create(volume("shop_data")(WEB))


@pytest.mark.parametrize("read_only", [False, True])
async def test_an_admin_hands_a_volume_over_by_mounting_it_for_writing_in_the_stack(read_only: bool) -> None:
    api, web = await AccessApi.start(), volume("shop_admin_data", read_only=read_only)(WEB)
    await api.create(ROOTS)
    await api.record_volume_owners()
    await api.remove("shop_admin")
    await api.create(web)
    await api.record_volume_owners()
    api.act_as(SHOP_OPERATOR)
    await api.remove("shop_web")
    if read_only:
        assert "does not belong to your stacks" in await refusal(api, web)
    else:
        await api.create(web)


async def test_a_volume_follows_its_service_into_another_stack() -> None:
    api, web = await AccessApi.start(), volume("shop_data")(WEB)
    await api.create(web)
    await api.record_volume_owners()
    await api.update(replace(web, labels=label_of("blog")))
    await api.record_volume_owners()
    await api.remove("shop_web")
    assert "does not belong to your stacks" in await refusal(api, web)


async def test_a_name_that_is_only_a_placeholder_in_another_stack_closes_nothing() -> None:
    api = await AccessApi.start()
    await api.create(volume("{{.Node.Hostname}}")(in_stack("blog_web")))
    await api.record_volume_owners()
    api.act_as(SHOP_OPERATOR)
    await api.create(volume("shop_data")(WEB))


UNRECORDED = {
    "one possible stack": (a_location("shop_data", service="shop_db"), "shop_data", True),
    "a service of one possible stack": (a_location("shop_pg_data", service="shop_db"), "shop_pg_data", True),
    "named like the service": (a_location("shop_admin_data", service="shop_admin"), "shop_admin_data", False),
    "a longer stack": (a_location("shop_x_{{.Task.Slot}}", service="shop_x_db"), "shop_x_{{.Task.Slot}}", False),
    "another stack's service": (a_location("shop_data", service="blog_db"), "shop_data", False),
    "a cluster volume of one possible stack": (a_cluster_volume("shop_data", epoch=1), "shop_data", True),
    "a cluster volume of two": (a_cluster_volume("shop_x_data", epoch=1), "shop_x_data", False),
    "an empty cluster volume": (a_cluster_volume("shop_x_data"), "shop_x_data", True),
    "labelled": (a_cluster_volume("shop_x_data", epoch=1, labels=label_of("shop")), "shop_x_data", True),
    "labelled for another": (a_cluster_volume("shop_data", labels=label_of("blog")), "shop_data", False),
}


@pytest.mark.parametrize("case", UNRECORDED)
async def test_data_without_a_recorded_owner_is_open_only_if_no_other_stack_can_have_left_it(case: str) -> None:
    api, (record, source, is_open) = await AccessApi.start(), UNRECORDED[case]
    await api.writer.write((Create(record),))
    options = {"volume": VolumeSpec(driver="cluster")} if isinstance(record, ManagedVolume) else {}
    web = volume(source, **options)(WEB)
    if is_open:
        api.act_as(SHOP_OPERATOR)
        await api.create(web)
    else:
        assert f"volume {source}" in await refusal(api, web)


async def test_a_stacks_own_record_vouches_for_data_without_a_recorded_owner() -> None:
    api, db = await AccessApi.start(), volume("shop_db_data")(in_stack("shop_db"))
    await api.deploy("shop", db, in_stack("shop_web"))
    await api.writer.write((Create(a_location("shop_db_data", service="shop_db")),))
    api.act_as(SHOP_OPERATOR)
    await api.remove("shop_db")
    await api.deploy("shop", db)


async def test_a_service_outside_any_stack_is_not_the_operators_by_its_name() -> None:
    api = await AccessApi.start()
    await api.create(container(env=("PASSWORD=planted",))(ROOTS))
    await api.writer.write((Create(a_task(service=api.service("shop_admin"), node="n1", version=0)),))
    avoiding = in_stack("shop_web", affinities=("service!=shop_admin",))
    assert "can match other stacks" in await refusal(api, avoiding)
    api.act_as(None)
    await api.remove("shop_admin")
    view = view_of(api.store.view, ALICE)
    assert (view.count("revision"), view.count("task")) == (0, 0)
