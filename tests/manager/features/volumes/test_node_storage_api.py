"""What the NodeStorage service asks a node."""

from unittest.mock import Mock

from lib.managers.access_api import AccessApi

from pyswarm.manager.features.volumes.api.node_storage import NodeStorageServicer
from pyswarm.proto.model.users import UserRole, UserSpec
from pyswarm.proto.v1 import node_storage_pb2 as pb


async def test_a_listing_does_not_carry_a_volumes_removal_to_the_node() -> None:
    queries = []

    async def query_node(_node_id: str, query: bytes) -> bytes:
        queries.append(query)
        return b""

    api = await AccessApi.start()
    api.act_as(UserSpec("vera", UserRole.VIEWER, stacks=("shop",)))
    request = pb.GetNodeStorageRequest(node_id="n1", volume_sizes=True)
    request.MergeFromString(pb.NodeStorageQuery(remove_volume="blog_data").SerializeToString())

    await NodeStorageServicer(api.store, query_node, Mock()).GetNodeStorage(request, None)

    (query,) = queries
    assert pb.NodeStorageQuery.FromString(query).remove_volume == ""
    assert pb.GetNodeStorageRequest.FromString(query).volume_sizes
