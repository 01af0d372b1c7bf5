"""Cluster volumes in Docker's API. test_request_fields.py covers each field of their spec."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from lib.docker_api.client import EngineClient, running_engine
from lib.docker_api.fake_daemons import FakeNode
from lib.volumes.backup_samples import CLUSTER_VOLUMES, SHOP_DATA

from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition, NoLeader, NotFound
from pyswarm.proto.v1 import control_pb2, runtime_pb2
from pyswarm.proto.v1 import volumes_pb2 as pb


def _list(request: pb.ListManagedVolumesRequest) -> pb.ListManagedVolumesResponse:
    response = pb.ListManagedVolumesResponse()
    orders = CLUSTER_VOLUMES[0]
    for volume, status in ((SHOP_DATA, pb.ClusterVolumeStatus()), (orders.volume, orders.cluster_status)):
        if request.name in ("", volume.name):
            response.volumes.append(to_message(volume, pb.ManagedVolume))
            response.cluster_status.append(status)
    return response


@pytest.fixture
def node(tmp_path: Path) -> FakeNode:
    local = runtime_pb2.ListVolumesResponse(volumes=[runtime_pb2.Volume(name="cache")])
    node = FakeNode(tmp_path, {"ListManagedVolumes": _list, "ListVolumes": local, "RemoveVolume": NotFound("none")})
    node.set_member(True)
    node.paths.manager_socket.parent.mkdir(parents=True, exist_ok=True)
    node.paths.manager_socket.touch()
    return node


@pytest.fixture
async def engine(node: FakeNode) -> AsyncIterator[EngineClient]:
    async with running_engine(node.paths, node=node) as client:
        yield client


def requests(node: FakeNode, method: str) -> list[Any]:
    return [request for name, request in node.calls if name == method]


async def test_they_are_listed_from_version_1_42_and_local_ones_also_without_a_leader(
    engine: EngineClient, node: FakeNode
):
    async def listed(version: str) -> tuple[list[str], Any]:
        body = (await engine.ask("GET", f"/v{version}/volumes")).json
        return [volume["Name"] for volume in body["Volumes"]], body["Warnings"]

    assert await listed("1.42") == (["cache", "orders"], None)
    assert await listed("1.41") == (["cache"], None)
    node.replies["ListManagedVolumes"] = NoLeader("no leader")
    assert await listed("1.42") == (["cache"], ["cluster volumes are not listed: no leader"])


async def test_an_update_by_id_changes_only_what_differs_from_the_inspected_spec(engine: EngineClient, node: FakeNode):
    volume = (await engine.ask("GET", "/volumes/orders")).json["ClusterVolume"]
    assert volume["PublishStatus"] == [{"NodeID": "id-w1", "State": "published"}]
    body = {"Spec": {**volume["Spec"], "Availability": "drain"}}
    targets = (f"{volume['ID']}?version=7", "orders?version=0", "orders", "shop_data?version=7")
    assert [(await engine.ask("PUT", f"/volumes/{each}", body)).status for each in targets] == [200, 500, 400, 404]
    expected = pb.UpdateClusterVolumeRequest(name="orders", options={"availability": "drain"}, version=7)
    assert requests(node, "UpdateClusterVolume") == [expected]


async def test_one_request_never_removes_both_a_local_and_a_cluster_volume(engine: EngineClient, node: FakeNode):
    assert [(await engine.ask("DELETE", f"/volumes/{name}")).status for name in ("orders", "shop_data")] == [204, 404]
    del node.replies["RemoveVolume"]
    assert (await engine.ask("DELETE", "/volumes/orders?force=1")).status == 204
    assert len(requests(node, "RemoveClusterVolume")) == 1


async def test_other_drivers_and_standalone_containers_are_refused(engine: EngineClient):
    response = await engine.ask("POST", "/volumes/create", {"Driver": "ebs", "ClusterVolumeSpec": {"Group": ""}})
    assert (response.status, b"--driver cluster" in response.body) == (400, True)
    mount = {"Type": "cluster", "Source": "orders", "Target": "/a"}
    for host in ({"Mounts": [mount]}, {"Binds": ["orders:/a"], "VolumeDriver": "cluster"}):
        response = await engine.ask("POST", "/containers/create", {"Image": "localhost:1/a", "HostConfig": host})
        assert (response.status, b"only services" in response.body) == (400, True)


async def test_their_events_have_the_scope_swarm(engine: EngineClient, node: FakeNode):
    attributes = {"name": "orders", "driver": "cluster"}
    created = control_pb2.ClusterEvent(type="volume", action="create", id="orders", attributes=attributes, at=5)
    node.replies["Events"] = lambda request: [created] if "volume" in request.kinds else []
    event = (await engine.ask("GET", "/events?since=1&until=9")).json
    assert (event["Type"], event["Action"], event["scope"]) == ("volume", "create", "swarm")
    assert event["Actor"] == {"ID": "orders", "Attributes": attributes}


@pytest.mark.parametrize("version", ["1.41", "1.42"])
async def test_removing_a_missing_volume_fails_unless_it_is_forced(engine: EngineClient, version: str):
    answers = [await engine.ask("DELETE", f"/v{version}/volumes/missing{query}") for query in ("", "?force=1")]
    assert [answer.status for answer in answers] == [404, 204]


@pytest.mark.parametrize(("containers", "message"), [(["c1"], "volume is in use - ["), ([], "sealed")])
async def test_a_refused_removal_names_its_cause(engine: EngineClient, node: FakeNode, containers, message: str):
    node.replies["ListVolumes"].volumes[0].containers.extend(containers)
    node.replies["RemoveVolume"] = FailedPrecondition("it is sealed")
    assert message in (await engine.ask("DELETE", "/volumes/cache")).json["message"]


@pytest.mark.parametrize(("version", "deleted"), [("1.41", ["cache"]), ("1.42", [])])
async def test_a_prune_takes_named_volumes_only_for_old_clients(engine: EngineClient, node: FakeNode, version, deleted):
    node.replies["RemoveVolume"] = runtime_pb2.RemoveVolumeResponse()
    node.replies["GetDiskUsage"] = runtime_pb2.DiskUsage(volumes={"cache": 5})
    body = (await engine.ask("POST", f"/v{version}/volumes/prune")).json
    assert body == {"VolumesDeleted": deleted, "SpaceReclaimed": 5 * len(deleted)}
    assert len(requests(node, "GetDiskUsage")) == len(deleted)
