"""Which anonymous volumes an operator can give a name, and what the managers record."""

from unittest.mock import AsyncMock

import pytest
from lib.managers.access_api import SHOP_OPERATOR, AccessApi, in_stack
from lib.specs.builders import a_location
from lib.specs.elevated import port
from msgspec.structs import replace

from pyswarm.manager.features.volumes.api.stack_volumes import StackVolumesServicer
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import Task, TaskStatus
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import node_storage_pb2 as pb

ADOPTED = pb.NodeStorageAnswer(adopted={"is_adopted": True}).SerializeToString()


@pytest.fixture
async def api() -> AccessApi:
    api = await AccessApi.start()
    await api.deploy("shop", in_stack("shop_db"), port(443)(in_stack("shop_elevated")))
    await api.deploy("blog", in_stack("blog_db"))
    for service in api.store.view.services():
        task = Task(service.spec.name, service_id=service.id, slot=1, node_id="n1")
        await api.writer.write([Create(replace(task, status=TaskStatus(state=TaskState.RUNNING)))])
    return api


async def adopt(api: AccessApi, node: AsyncMock, service: str = "shop_db", source: str = "shop_data") -> bool:
    api.act_as(SHOP_OPERATOR)
    access = {"store": api.store, "writer": api.writer, "consensus": api.consensus}
    servicer = StackVolumesServicer(recorder=AsyncMock(), query_node=node, **access)
    request = pb.AdoptStackVolumeRequest(service=service, container="main", target="/data", source=source)
    return (await servicer.AdoptStackVolume(request, None)).is_adopted


async def test_the_slot_and_the_stacks_history_get_the_volume(api: AccessApi) -> None:
    for _ in range(2):
        assert await adopt(api, AsyncMock(return_value=ADOPTED))
    (location,), stack = api.store.view.all(DataLocation), api.store.view.stack("shop")
    assert (location.node_id, location.storage.name, location.slots[0].service_name) == ("n1", "shop_data", "shop_db")
    mounts = [(spec.name, mount.source) for spec in stack.services for mount in mounts_of(spec.task_template)]
    assert mounts == [("shop_db", "shop_data")]


@pytest.mark.parametrize(
    ("service", "source", "error"),
    [
        ("blog_db", "shop_data", NotFound),
        ("shop_db", "blog_data", PermissionDenied),
        ("shop_elevated", "shop_data", PermissionDenied),
    ],
)
async def test_no_node_is_asked_for_what_the_operator_could_not_mount(api: AccessApi, service, source, error) -> None:
    with pytest.raises(error):
        await adopt(api, node := AsyncMock(), service, source)
    node.assert_not_called()


async def test_an_older_agent_is_not_taken_to_have_no_data(api: AccessApi) -> None:
    with pytest.raises(FailedPrecondition, match="too old"):
        await adopt(api, AsyncMock(return_value=b""))


async def test_a_volume_of_that_name_on_another_node_is_a_conflict(api: AccessApi) -> None:
    await api.writer.write([Create(a_location("shop_data", "w2", service="shop_db"))])
    with pytest.raises(FailedPrecondition, match="other files, on w2"):
        await adopt(api, AsyncMock(return_value=ADOPTED))


async def test_an_operator_only_adds_volumes_and_only_to_own_services(api: AccessApi) -> None:
    await api.writer.write([Create(a_location("shop_data", service="shop_db"))])
    api.act_as(SHOP_OPERATOR)
    (location,) = api.store.view.all(DataLocation)
    others = (Create(a_location("shop_log", service=name)) for name in ("blog_db", "shop_gone"))
    for change in (*others, Update(replace(location, slots=()))):
        with pytest.raises(PermissionDenied):
            await api.writer.write([change])
