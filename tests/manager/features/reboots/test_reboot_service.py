"""The RollingReboots service and the leader's loop, on real managers."""

from collections.abc import Iterator

import pytest
from lib.managers.user_cluster import UserCluster, user_cluster
from lib.specs.builders import a_node
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.manager.core.tasks.node_reboots import current_operation
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.v1 import reboots_pb2 as pb
from pyswarm.proto.v1.reboots_pb2_grpc import RollingRebootsStub

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster() -> Iterator[UserCluster]:
    with user_cluster() as cluster:
        yield cluster


def call(cluster: UserCluster, method: str, request: object):
    return cluster.as_root(
        lambda channel: getattr(RollingRebootsStub(channel), method)(request, timeout=TIMEOUT_SECONDS)
    )


def test_the_window_is_stored_and_cleared(cluster: UserCluster):
    window = pb.RebootWindow(weekday=6, start_minute=180, duration_seconds=3600, time_zone="UTC")
    call(cluster, "SetRebootWindow", pb.SetRebootWindowRequest(window=window))
    status = call(cluster, "GetReboot", pb.GetRebootRequest())
    assert (status.window, status.next_window_at % 86400) == (window, 3 * 3600)
    assert not call(cluster, "SetRebootWindow", pb.SetRebootWindowRequest()).HasField("window")


@pytest.mark.parametrize("request_", [pb.StartRebootRequest(), pb.StartRebootRequest(all=True, ids=["n1"])])
def test_a_start_needs_either_nodes_or_all(cluster: UserCluster, request_: pb.StartRebootRequest):
    with pytest.raises(InvalidArgument, match="either nodes or --all"):
        call(cluster, "StartReboot", request_)


def test_nodes_without_the_feature_are_skipped_and_the_loop_completes_the_operation(cluster: UserCluster):
    cluster.write(Create(a_node("old")))
    with pytest.raises(FailedPrecondition, match="node old cannot be rebooted"):
        call(cluster, "PlanReboot", pb.StartRebootRequest(ids=["old"]))
    preview = call(cluster, "PlanReboot", pb.StartRebootRequest(all=True))
    assert "old" in {result.node_id for result in preview.skipped}
    assert not call(cluster, "GetReboot", pb.GetRebootRequest()).HasField("operation")

    store = cluster.leader.store

    async def until_completed() -> None:
        snapshot, commits = store.view_and_watch(["reboots"])
        with commits:
            while current_operation(snapshot):
                snapshot = (await commits.next_batch())[-1].snapshot

    call(cluster, "StartReboot", pb.StartRebootRequest(all=True))
    cluster.do(until_completed())
    assert call(cluster, "GetReboot", pb.GetRebootRequest()).operation.state == pb.REBOOT_COMPLETED
