"""What each version of the API from 1.45 on adds and retires, and that older and unversioned clients keep theirs."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from lib.docker_api.client import EngineClient, running_engine
from lib.docker_api.fake_daemons import FakeNode
from lib.specs.builders import a_service_spec
from msgspec.structs import replace

from pyswarm.common.daemon.engine_sockets import EngineSettings
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.docker_api.versions import NEWEST, version_text
from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.engine.docker_json.docker_form import docker_spec
from pyswarm.engine.docker_json.merge_update import merge_service_update
from pyswarm.engine.docker_json.network_status import status_json
from pyswarm.proto.model.network_views import Endpoint, NetworkService, NetworkViewUpdate
from pyswarm.proto.model.networks import Subnet
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.v1 import build_pb2, local_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

ID, USED, UNUSED = "a" * 64, f"sha256:{'d' * 64}", f"sha256:{'e' * 64}"
MISSING = object()
EMPTY_SUBNET = {"IPsInUse": 2, "DynamicIPsAvailable": 254}


def replies() -> dict[str, Any]:
    config = {"restartable": True, "name": "web"}
    container = pb.Container(id=ID, state=pb.CONTAINER_RUNNING, image_id=USED, config=config)
    container.health.CopyFrom(type(container.health)(status="unhealthy", failing_streak=3))
    spec = {"name": "web", "annotations": {"a": "b"}, "endpoints": [{"aliases": ["www"], "hardware_address": "02:00"}]}
    record = local_pb2.StandaloneContainer(id=ID, spec=spec, links=[{"network_name": "net", "address": "10.1.0.2/24"}])
    images = [
        pb.Image(id=id, platform={"architecture": "arm"}, details={"unpacked_bytes": 100, "shared_bytes": 30})
        for id in (USED, UNUSED)
    ]
    document = {"os": "linux", "architecture": "arm", "variant": "v7", "config": {"Cmd": ["sh"], "Image": "base"}}
    network = {"id": "c" * 64, "spec": {"name": "net", "driver": "bridge"}, "subnets": [{"subnet": "10.1.0.0/24"}]}
    cache = [{"size_bytes": 5, "is_in_use": True}, {"size_bytes": 7}, {"size_bytes": 100, "is_shared": True}]
    return {
        "GetContainer": container,
        "ListContainers": pb.ListContainersResponse(containers=[container]),
        "GetOwnContainer": record,
        "ListOwnContainers": local_pb2.ListOwnContainersResponse(containers=[record]),
        "ListImages": pb.ListImagesResponse(images=images),
        "GetImageConfig": pb.ImageConfig(json=json.dumps(document).encode()),
        "GetDiskUsage": pb.DiskUsage(written={ID: 9}, volumes={"data": 4}),
        "ListVolumes": pb.ListVolumesResponse(volumes=[{"name": "data"}, {"name": "unmeasured", "containers": [ID]}]),
        "ListBuildCache": build_pb2.BuildCache(records=cache),
        "ListLocalNetworks": local_pb2.ListLocalNetworksResponse(networks=[network]),
        "WatchEvents": [
            pb.ContainerEvent(action="start", id=ID, at=6.0),
            pb.ContainerEvent(kind="image", action="create", id=USED, at=7.0),
        ],
    }


@pytest.fixture
def node(tmp_path: Path) -> FakeNode:
    return FakeNode(tmp_path, replies())


@pytest.fixture
async def engine(node: FakeNode) -> AsyncIterator[EngineClient]:
    async with running_engine(node.paths, node=node) as client:
        yield client


async def field(engine: EngineClient, target: str, path: str) -> Any:
    response = await engine.ask("GET", target)
    assert response.status == 200, response.body
    value = response.lines[0]
    for step in path.split("."):
        value = value[int(step)] if isinstance(value, list) else value.get(step, MISSING)
        if value is MISSING:
            break
    return value


CONTAINER, IMAGE, EVENTS = "/containers/web/json", "/images/web/json", "/events?since=1&until=9"


@pytest.mark.long
@pytest.mark.parametrize(
    ("minor", "target", "path", "before", "after"),
    [
        (46, "/containers/json", "0.HostConfig.Annotations", MISSING, {"a": "b"}),
        (47, "/images/json?manifests=1", "0.Manifests.0.ImageData.Containers", MISSING, [ID]),
        (48, f"{IMAGE}?manifests=1", "Manifests.0.ID", MISSING, USED),
        (48, CONTAINER, "NetworkSettings.Networks.net.GwPriority", MISSING, 0),
        (48, "/containers/json", "0.NetworkSettings.Networks.net.GwPriority", MISSING, 0),
        (49, "/info", "FirewallBackend.Driver", MISSING, "nftables"),
        (51, "/images/json", "0.Containers", -1, 1),
        (51, "/images/json", "1.Containers", -1, 0),
        (52, "/containers/json", "0.Health", MISSING, {"Status": "unhealthy", "FailingStreak": 3}),
        (52, "/containers/web/stats?stream=0&one-shot=1", "os_type", MISSING, "linux"),
        (52, "/networks/net", "Status.IPAM.Subnets", MISSING, {"10.1.0.0/24": EMPTY_SUBNET}),
        (52, "/system/df", "ImageUsage.Reclaimable", MISSING, 70),
        (52, "/system/df?verbose=1", "VolumeUsage.Items.0.Name", MISSING, "data"),
    ],
)
async def test_a_field_is_added_in_its_version_and_for_unversioned_requests(
    engine: EngineClient, minor: int, target: str, path: str, before: Any, after: Any
) -> None:
    prefixes = ("/v1.44", f"/v1.{minor - 1}", f"/v1.{minor}", "")
    assert [await field(engine, prefix + target, path) for prefix in prefixes] == [before, before, after, after]


@pytest.mark.long
@pytest.mark.parametrize(
    ("minor", "target", "path", "before", "after"),
    [
        (45, CONTAINER, "NetworkSettings.Networks.net.Aliases", ["www", ID[:12]], ["www"]),
        (45, IMAGE, "ContainerConfig.User", "", MISSING),
        (49, "/info", "RuncCommit.Expected", "N/A", MISSING),
        (50, "/info", "BridgeNfIptables", True, MISSING),
        (50, IMAGE, "Config.Image", "base", MISSING),
        (52, "/info", "KernelMemoryTCP", False, MISSING),
        (52, IMAGE, "Config.Entrypoint", None, MISSING),
        (52, IMAGE, "Config.Cmd", ["sh"], ["sh"]),
        (52, IMAGE, "Parent", "", MISSING),
        (52, CONTAINER, "NetworkSettings.IPAddress", "", MISSING),
        (52, CONTAINER, "NetworkSettings.Networks.net.IPAddress", "10.1.0.2", "10.1.0.2"),
        (52, CONTAINER, "NetworkSettings.Networks.net.DNSNames", ["web", "www", ID[:12]], ["web", "www", ID[:12]]),
        (52, CONTAINER, "Config.MacAddress", "02:00", MISSING),
        (52, CONTAINER, "Config.OnBuild", None, MISSING),
        (52, EVENTS, "status", "start", MISSING),
    ],
)
async def test_a_field_is_retired_in_its_version_but_not_for_unversioned_requests(
    engine: EngineClient, minor: int, target: str, path: str, before: Any, after: Any
) -> None:
    prefixes = (f"/v1.{minor}", f"/v1.{minor - 1}", "/v1.44", "")
    assert [await field(engine, prefix + target, path) for prefix in prefixes] == [after, before, before, before]


async def test_max_version_limits_unversioned_requests_too(engine: EngineClient, node: FakeNode) -> None:
    node.newest_version = (1, 44)
    assert await field(engine, "/containers/json", "0.Health") is MISSING
    assert await field(engine, "/version", "ApiVersion") == "1.44"
    assert (await engine.ask("GET", "/v1.45/version")).status == 400


def test_the_default_of_max_version_is_the_newest_version() -> None:
    assert DEFAULT_SETTINGS.docker_api_max_version == EngineSettings().max_version == version_text(NEWEST)


async def test_events_are_framed_as_the_client_accepts_and_new_ones_are_hidden_from_old_clients(
    engine: EngineClient,
) -> None:
    sequence = {"Accept": "application/json-seq"}
    requests = (("/v1.45", sequence), ("/v1.46", {}), ("/v1.52", {}), ("/v1.52", sequence))
    responses = [await engine.ask("GET", prefix + EVENTS, headers=headers) for prefix, headers in requests]
    assert [(r.headers["content-type"], r.body.count(b"\n"), r.body.count(b"\x1e{")) for r in responses] == [
        ("application/json", 1, 0),
        ("application/json", 2, 0),
        ("application/x-ndjson", 2, 0),
        ("application/json-seq", 2, 2),
    ]


async def test_disk_usage_has_totals_and_either_the_old_lists_or_items(engine: EngineClient) -> None:
    brief = (await engine.ask("GET", "/v1.52/system/df")).json
    assert [list(brief[f"{kind}Usage"].values()) for kind in ("Container", "Volume", "BuildCache")] == [
        [1, 1, 9, 0],
        [2, 1, 4, 4],
        [3, 1, 12, 7],
    ]
    assert len(brief["Images"]) == 2
    assert list((await engine.ask("GET", "/v1.52/system/df?verbose=1&type=image")).json) == ["ImageUsage"]


@pytest.mark.parametrize(
    ("minor", "method", "target", "call"),
    [
        (46, "POST", "/images/registry.test/web/push?tag=1&platform=", "PushImage"),
        (48, "GET", "/images/web/get?platform=", "SaveImages"),
        (50, "DELETE", "/images/web?force=1&platforms=", "RemoveImage"),
    ],
)
async def test_an_image_of_another_platform_is_left_alone(
    engine: EngineClient, node: FakeNode, minor: int, method: str, target: str, call: str
) -> None:
    async def outcome(minor: int, platform: Any) -> tuple[int, bool]:
        node.calls.clear()
        response = await engine.ask(method, f"/v1.{minor}{target}{quote(json.dumps(platform))}")
        return response.status, call in dict(node.calls)

    arm = {"os": "linux", "architecture": "arm"}
    assert await outcome(minor, arm) == await outcome(minor - 1, arm | {"variant": "v6"}) == (200, True)
    for other in ({"variant": "v6"}, {"architecture": "amd64"}, {"os": "windows"}):
        assert await outcome(minor, arm | other) == (404, False)
    for malformed in ({"os": "linux"}, "linux/arm", arm | {"variant": 7}):
        assert await outcome(minor, malformed) == (400, False)


@pytest.mark.parametrize(
    ("minor", "host", "before", "after"),
    [
        (48, {"Mounts": [{"Type": "image", "Source": "files", "Target": "/f"}]}, "mount type unknown", '"Warnings":[]'),
        (48, {"VolumeDriver": "nfs", "Mounts": [{"Type": "volume", "Target": "/f"}]}, "[]", "VolumeDriver is ignored"),
        (52, {"PortBindings": {"80/tcp": []}}, "[]", "empty list for 80/tcp"),
    ],
)
async def test_creating_a_container_differs_by_version(
    engine: EngineClient, minor: int, host: Any, before: str, after: str
) -> None:
    for version, expected in ((minor - 1, before), (minor, after)):
        response = await engine.ask("POST", f"/v1.{version}/containers/create", {"Image": "web", "HostConfig": host})
        assert expected in response.body.decode()


@pytest.mark.parametrize(("minor", "expected"), [(45, 100), (46, 0), (52, 0)])
def test_an_update_drops_only_fields_that_the_clients_version_has(minor: int, expected: int) -> None:
    stored = a_service_spec(container=ContainerSpec(oom_score_adj=100))
    sent = docker_spec(stored)
    del sent["TaskTemplate"]["ContainerSpec"]["OomScoreAdj"]
    merged = merge_service_update(stored, RecordingObject(sent), version=(1, minor))
    assert merged.task_template.container_spec == replace(stored.task_template.container_spec, oom_score_adj=expected)


def test_a_networks_status_counts_each_address_once() -> None:
    subnets = (Subnet("10.1.0.0/24", "10.1.0.0/28", "10.1.0.1", {"a": "10.1.0.99"}), Subnet("fd00::/48"))
    view = NetworkViewUpdate(endpoints=(Endpoint("10.1.0.3"),), services=(NetworkService(virtual_address="10.1.0.2"),))
    containers = {ID: {"IPv4Address": "10.1.0.3/24", "IPv6Address": ""}}
    assert status_json(Network("n", subnets=subnets), view, containers)["IPAM"]["Subnets"] == {
        "10.1.0.0/24": {"IPsInUse": 6, "DynamicIPsAvailable": 12},
        "fd00::/48": {"IPsInUse": 3, "DynamicIPsAvailable": 2**64 - 1},
    }
