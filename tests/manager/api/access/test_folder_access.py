"""What an operator can reach by merging an image into a volume, or by asking a node about a volume's merges."""

from typing import Any

import pytest
from lib.managers.access_api import SHOP_OPERATOR, AccessApi, in_stack
from lib.specs.builders import a_location, a_service_spec
from lib.specs.elevated import port, volume

from pyswarm.manager.api.access.checks import check_may_manage_copies
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.features.volumes.api.stack_volumes import StackVolumesServicer
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import NotFound, PermissionDenied
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1.runtime_pb2 import FolderQuery, FolderStatus

WEB = in_stack("shop_web")
DIGEST = "sha256:" + "1" * 64
IMAGE = f"registry.test/files:1@{DIGEST}"
QUERIES = [{"manifest": b"guess"}, {"prefer_local": [b"a"]}, {"prefer_cluster": [b"a"]}, {"forgets_order": True}]


class Node:
    """Stands for the node n1 and for the audit log. `queried` are the volumes that the node was asked about."""

    def __init__(self, api: AccessApi) -> None:
        self.queried: list[str] = []
        access = {"store": api.store, "writer": api.writer, "consensus": api.consensus}
        self._servicer = StackVolumesServicer(recorder=self, query_node=self._answer, **access)

    async def query(self, stack: str, name: str, **fields: Any) -> None:
        request = pb.QueryFolderRequest(stack=stack, node_id="n1", query=FolderQuery(volume=name, **fields))
        await self._servicer.QueryFolder(request, None)

    async def record(self, *_: str) -> None:
        pass

    async def _answer(self, _node_id: str, query: bytes) -> bytes:
        self.queried.append(pb.NodeStorageQuery.FromString(query).folder.volume)
        return pb.NodeStorageAnswer(folder=FolderStatus()).SerializeToString()


async def node_with(**volumes_by_service: Any) -> Node:
    """Deploy each service with the volume SERVICE_dir, changed by its function, and then act as the operator."""
    api = await AccessApi.start()
    for name, change in volumes_by_service.items():
        await api.create(change(volume(f"{name}_dir")(in_stack(name))))
        await api.writer.write((Create(a_location(f"{name}_dir", service=name)),))
    await api.record_volume_owners()
    api.act_as(SHOP_OPERATOR)
    return Node(api)


@pytest.mark.parametrize("fields", [{}, *QUERIES])
async def test_a_folder_can_be_queried_only_in_the_operators_scope(fields: dict[str, Any]) -> None:
    node = await node_with(shop_web=lambda spec: spec, blog_web=lambda spec: spec)
    with pytest.raises(PermissionDenied):
        await node.query("blog", "blog_web_dir", **fields)
    with pytest.raises(NotFound):
        await node.query("shop", "blog_web_dir", **fields)
    await node.query("shop", "shop_web_dir", **fields)
    assert node.queried == ["shop_web_dir"]


@pytest.mark.parametrize("fields", QUERIES)
async def test_the_folder_of_a_restricted_service_can_be_neither_compared_nor_steered(fields: dict[str, Any]) -> None:
    node = await node_with(shop_job=port(443))
    with pytest.raises(PermissionDenied, match="service shop_job uses the volume"):
        await node.query("shop", "shop_job_dir", **fields)
    assert not node.queried
    await node.query("shop", "shop_job_dir")  # `up` needs this also for services that it leaves unchanged


async def test_a_volume_that_an_admin_shares_read_only_cannot_be_merged_into() -> None:
    api = await AccessApi.start()
    await api.create(volume("shop_admin_data")(a_service_spec("shop_admin")))
    await api.create(volume("shop_admin_data", read_only=True)(WEB))
    await api.record_volume_owners()
    api.act_as(SHOP_OPERATOR)
    await api.create(volume("shop_admin_data", read_only=True)(in_stack("shop_reader")))
    with pytest.raises(PermissionDenied, match="uses the volume shop_admin_data"):
        await api.update(volume("shop_admin_data", read_only=True, merge_image=IMAGE)(WEB))


async def test_an_operator_manages_the_copies_of_only_the_folders_in_its_scope() -> None:
    api = await AccessApi.start()
    for service, name in (("shop_web", "shop_dir"), ("shop_db", "shop_data"), ("blog_web", "blog_dir")):
        await api.create(volume(name)(in_stack(service)))
    await api.record_volume_owners()
    rights = Rights(UserRole.OPERATOR, Scope(("shop",)))

    check_may_manage_copies(rights, api.store.view, "shop_dir")
    for name in ("shop_data", "blog_dir"):
        with pytest.raises(PermissionDenied, match="not a folder of your projects"):
            check_may_manage_copies(rights, api.store.view, name)


async def test_another_stacks_image_cannot_be_merged() -> None:
    api = await AccessApi.start()
    name = "blog_folder-project:latest"
    await api.writer.write((Create(ClusterImage(f"{name}@{DIGEST}", name=name, digest=DIGEST, stack="blog")),))
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied, match="was not found in your stacks"):
        await api.create(volume("shop_dir", merge_image=f"{name}@{DIGEST}")(WEB))
    await api.create(volume("shop_dir", merge_image=IMAGE.replace(DIGEST, "sha256:" + "2" * 64))(WEB))
