"""Which volumes an agent removes at the managers' request."""

from contextlib import nullcontext
from typing import Any
from unittest.mock import AsyncMock

import pytest

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.v1 import runtime_pb2
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageAnswer, NodeStorageQuery
from pyswarm.worker.agent import node_storage

CONTAINERS = [{"id": "task", "config": {"labels": {node_storage._SERVICE_LABEL: "s1"}}}, {"id": "standalone"}]


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, NodeStorageAnswer(is_removed=True)),
        ({"name": "other", "labels": {}}, NodeStorageAnswer(is_removed=True)),
        ({"labels": {}}, NodeStorageAnswer(is_spared=True)),
        ({"containers": ["task"]}, NodeStorageAnswer(has_task_containers=True)),
        ({"containers": ["task", "standalone"]}, "in use by a standalone container"),
        ({"options": {"type": "nfs"}}, "has a driver or options"),
        ({"driver": "sshfs"}, "has a driver or options"),
    ],
)
async def test_only_an_unused_plain_volume_of_the_stack_is_removed(fields: dict[str, Any], expected: Any) -> None:
    runtime, volume = AsyncMock(), {"name": "shop_data", "labels": {STACK_LABEL: "shop"}} | fields
    runtime.ListVolumes.return_value = runtime_pb2.ListVolumesResponse(volumes=[volume])
    runtime.ListContainers.return_value = runtime_pb2.ListContainersResponse(containers=CONTAINERS)
    query = NodeStorageQuery(remove_volume="shop_data", required_stack="shop")
    with pytest.raises(FailedPrecondition, match=expected) if isinstance(expected, str) else nullcontext():
        assert await node_storage._remove_volume(runtime, AsyncMock(), query) == expected
    assert runtime.RemoveVolume.called == (expected == NodeStorageAnswer(is_removed=True))
