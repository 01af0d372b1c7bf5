"""Only the node of an open build or load, through its relaying manager, can locate and store images."""

from typing import Any

import pytest
from lib.managers.user_cluster import user_cluster

from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.proto.errors import NotFound, PermissionDenied
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import layers_pb2
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1.relay_pb2_grpc import RelayAgentStub, RelayStub


@pytest.mark.long
def test_neither_an_operator_nor_a_worker_can_name_a_digest_without_a_stream() -> None:
    with user_cluster(managers=2) as cluster:
        alice = cluster.add_user("alice", UserRole.OPERATOR, stacks=("shop",))
        node_id, certificates = cluster.add_node(cluster.root_ca.join_tokens.worker)
        cluster.until_replicated()
        image = layers_pb2.NamedImageOffer(name="shop_web", offer=layers_pb2.ImageOffer(digest=f"sha256:{'1' * 64}"))
        store = pb.StoreImagesRequest(images=[image], node_id=node_id, stack="shop")
        locate = pb.LocateImageRequest(reference="shop_web", node_id=node_id)

        for manager in (cluster.leader, cluster.follower):

            def as_alice(manager: Any = manager) -> Any:
                return alice.channel(manager)

            def as_worker(manager: Any = manager) -> Any:
                return open_channel(manager.address, channel_credentials(lambda: certificates))

            with pytest.raises(PermissionDenied, match="only the manager that relays"):
                cluster.call(as_alice, lambda channel: RelayStub(channel).StoreImagesForClient(store))
            with pytest.raises(PermissionDenied, match="only the manager that relays"):
                cluster.call(as_alice, lambda channel: RelayStub(channel).LocateImageForClient(locate))
            with pytest.raises(NotFound, match="no such stream"):
                cluster.call(as_worker, lambda channel: RelayAgentStub(channel).StoreImages(store))
            with pytest.raises(NotFound, match="no such stream"):
                cluster.call(as_worker, lambda channel: RelayAgentStub(channel).LocateImage(locate))
        assert not list(cluster.snapshot.all(ClusterImage))
