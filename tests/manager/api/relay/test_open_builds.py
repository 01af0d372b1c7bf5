"""A build that one manager relays is listed and cancelled through another, within the caller's scope."""

import asyncio
import json
from typing import Any

import pytest
from lib.managers.relay_client import RelayCall
from lib.managers.user_cluster import user_cluster

from pyswarm.manager.api.relay.authorizer import Authorizer
from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import audit_pb2, audit_pb2_grpc, build_pb2
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1.relay_pb2_grpc import RelayStub


@pytest.mark.long
async def test_a_build_is_listed_and_cancelled_through_another_manager(monkeypatch: pytest.MonkeyPatch) -> None:
    async def to_a_slow_node(*_: Any) -> pb.RelayedTask:
        return pb.RelayedTask(node_id="n", stack="shop")

    monkeypatch.setattr(Authorizer, "authorize_image_operation", to_a_slow_node)
    build = pb.RelayRequest(build=pb.RemoteBuild(request=build_pb2.BuildRequest(tags=["shop_web"])))
    with user_cluster(managers=2) as cluster:
        alice, bob = (cluster.add_user(stack, UserRole.OPERATOR, stacks=(stack,)) for stack in ("shop", "blog"))
        cluster.until_replicated()
        async with (
            asyncio.timeout(9),
            alice.channel(cluster.follower) as building,
            alice.channel(cluster.leader) as own,
            bob.channel(cluster.leader) as foreign,
            cluster.leader.root_channel() as root,
        ):
            call = RelayCall(building, build)
            while not (builds := (await RelayStub(own).ListBuilds(pb.ListBuildsRequest())).builds):
                pass
            assert [(each.task.stack, list(each.tags), each.ahead) for each in builds] == [("shop", ["shop_web"], 0)]
            assert not (await RelayStub(foreign).ListBuilds(pb.ListBuildsRequest())).builds
            cancel = pb.CancelBuildRequest(id=builds[0].id)
            with pytest.raises(NotFound):
                await RelayStub(foreign).CancelBuild(cancel)
            with pytest.raises(PermissionDenied):
                await RelayStub(foreign).RelayedBuilds(pb.RelayedBuildsRequest(cancel_id=cancel.id))

            await RelayStub(own).CancelBuild(cancel)

            with pytest.raises(FailedPrecondition, match="cancelled by shop"):
                await anext(call.outputs)
            call.cancel()
            assert not (await RelayStub(own).ListBuilds(pb.ListBuildsRequest())).builds
            request = audit_pb2.ListAuditRecordsRequest(filter=audit_pb2.AuditFilter(user="shop"))
            responses = audit_pb2_grpc.AuditStub(root).ListRecords(request)
            assert "build.cancel" in [json.loads(record)["action"] async for r in responses for record in r.records]
