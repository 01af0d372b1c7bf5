"""A build that one manager relays is listed and cancelled through another, within the caller's scope."""

import asyncio
import json
from contextlib import nullcontext
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from lib.managers.relay_client import RelayCall
from lib.managers.user_cluster import user_cluster

from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.api.relay.authorizer import Authorizer
from pyswarm.manager.api.relay.builds import ClusterBuilds
from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied
from pyswarm.proto.model.users import User, UserRole, UserSpec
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


@pytest.mark.parametrize(
    ("name", "build_id", "error"),
    [
        ("root", "unowned", None),
        ("olga", "shop", None),
        ("olga", "unowned", PermissionDenied),
        ("root", "unplaced", NotFound),
    ],
)
async def test_only_an_admin_cancels_a_build_without_a_stack(name: str, build_id: str, error: Any) -> None:
    tasks = {"shop": {"node_id": "n1", "stack": "shop"}, "unowned": {"node_id": "n1"}, "unplaced": {}}
    listing = pb.ListBuildsResponse(builds=[{"id": id, "task": task, "manager_id": "m2"} for id, task in tasks.items()])
    members = [Mock(node_id="m1"), Mock(node_id="m2")]
    builds = ClusterBuilds(Mock(), consensus=Mock(members=lambda: members), recorder=AsyncMock(), open_channel=Mock())
    builds._ask_all, builds._ask = AsyncMock(return_value=listing), AsyncMock()
    user = User(name, spec=UserSpec(name, UserRole.OPERATOR))
    set_caller(Caller(is_local=True)) if name == "root" else set_caller(Caller(user_id=name), find_user=lambda: user)

    with pytest.raises(error) if error else nullcontext():
        await builds.CancelBuild(pb.CancelBuildRequest(id=build_id), None)

    cancel = pb.RelayedBuildsRequest(cancel_id=build_id, cancelled_by=name)
    assert [call.args for call in builds._ask.call_args_list] == ([] if error else [(members[1], cancel)])
