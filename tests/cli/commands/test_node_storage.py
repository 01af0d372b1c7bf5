"""Storage of all nodes: what a caller may see of a node's answer, and how the client queries many nodes."""

import asyncio
from typing import Any

import pytest
from lib.shapes.parts import snapshot_of
from lib.specs.builders import a_node, a_service
from msgspec.structs import replace

from pyswarm.cli.client.storage.node_storage import CONCURRENT_QUERIES, query_nodes
from pyswarm.cli.view.node_storage import node_volume_rows
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.specs.storage.image_mounts import SEED_DIGEST_LABEL
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.features.volumes.api import node_storage
from pyswarm.proto.errors import FailedPrecondition, NoLeader, PermissionDenied, SwarmError, Unavailable
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2
from pyswarm.worker.agent.node_storage import describe_volumes

SHOP_VIEWER = Rights(UserRole.VIEWER, Scope(("shop",)))


def visible(rights: Rights) -> pb.NodeStorageReport:
    services = [a_service(name) for name in ("shop_db", "wiki_db")]
    services = [replace(s, spec=replace(s.spec, labels={STACK_LABEL: s.spec.name[:4]})) for s in services]
    containers = [
        runtime_pb2.Container(id=s.spec.name, config=runtime_pb2.ContainerConfig(labels={"pyswarm.service": s.id}))
        for s in services
    ]
    volumes = [
        runtime_pb2.Volume(name="0af3", containers=["shop_db"], anonymous=True),
        runtime_pb2.Volume(name="shop_data", containers=["shop_db", "wiki_db"]),
        runtime_pb2.Volume(name="shop_nfs", options={"o": "password=secret"}),
        runtime_pb2.Volume(name="wiki_data", containers=["wiki_db"]),
    ]
    report = pb.NodeStorageReport(volumes=describe_volumes(volumes, containers, {"0af3": 0, "shop_data": 2000}))
    return node_storage.visible_volumes(snapshot_of(services), rights, "n1", report)


def rows(rights: Rights, **filters: tuple[str, ...]) -> list[tuple[str, ...]]:
    listed = node_volume_rows([(a_node("n1"), visible(rights))], Filters(filters))
    return [(row["Name"], row["Status"], row["Size"], row["Services"]) for row in listed]


def test_volumes_have_their_services_and_an_unmeasured_size_is_not_zero():
    assert rows(UNRESTRICTED) == [
        ("0af3", "in use", "0B", "shop_db"),
        ("shop_data", "in use", "2kB", "shop_db,wiki_db"),
        ("shop_nfs", "unused", "N/A", ""),
        ("wiki_data", "in use", "N/A", "wiki_db"),
    ]
    assert [row[0] for row in rows(UNRESTRICTED, service=("wiki_db",), name=("^shop",))] == ["shop_data"]
    assert b"secret" not in visible(UNRESTRICTED).SerializeToString()


def test_a_scoped_user_sees_nothing_of_other_stacks():
    assert [row[0] for row in rows(SHOP_VIEWER)] == ["0af3", "shop_data", "shop_nfs"]
    assert b"wiki" not in visible(SHOP_VIEWER).SerializeToString()


@pytest.mark.parametrize(("role", "digest"), [(UserRole.VIEWER, "(hidden)"), (UserRole.OPERATOR, "9f86d0")])
def test_a_viewer_does_not_see_the_hash_of_the_files_that_seeded_a_volume(role: UserRole, digest: str):
    volume = runtime_pb2.Volume(name="shop_data", labels={SEED_DIGEST_LABEL: "9f86d0", STACK_LABEL: "shop"})
    report = pb.NodeStorageReport(volumes=[pb.NodeVolume(volume=volume)])
    (entry,) = node_storage.visible_volumes(snapshot_of([]), Rights(role), "n1", report).volumes
    assert dict(entry.volume.labels) == {SEED_DIGEST_LABEL: digest, STACK_LABEL: "shop"}


async def test_a_scoped_user_is_refused_the_totals_before_a_node_is_asked(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(node_storage, "caller_rights", lambda: SHOP_VIEWER)
    absent: Any = None
    with pytest.raises(PermissionDenied, match="volume ls --nodes"):
        await node_storage.NodeStorageServicer(absent, absent, absent).GetNodeStorage(
            pb.GetNodeStorageRequest(totals=True), None
        )


class Channel:
    def __init__(self, errors: dict[str, SwarmError]) -> None:
        self.errors, self.open_calls, self.open_calls_max = errors, 0, 0

    def unary_unary(self, *_: Any, **__: Any) -> Any:
        return self.call

    async def call(self, request: pb.GetNodeStorageRequest, timeout: float) -> pb.NodeStorageReport:
        self.open_calls += 1
        self.open_calls_max = max(self.open_calls, self.open_calls_max)
        await asyncio.sleep(0)
        self.open_calls -= 1
        if request.node_id in self.errors:
            raise self.errors[request.node_id]
        return pb.NodeStorageReport()


async def test_nodes_are_queried_a_few_at_a_time_and_a_failed_one_has_no_report():
    channel = Channel({"7": Unavailable("down"), "9": FailedPrecondition("too old")})
    reports, failures = await query_nodes(channel, [str(number) for number in range(100)])
    assert (len(reports), failures, channel.open_calls_max) == (98, channel.errors, CONCURRENT_QUERIES)


@pytest.mark.parametrize(
    ("error", "text"),
    [(NoLeader("no leader"), "no leader"), (PermissionDenied("for admins"), "for admins")],
)
async def test_an_error_of_the_managers_ends_the_whole_query(error: SwarmError, text: str):
    with pytest.raises(SwarmError, match=text):
        await query_nodes(Channel({"b": error}), ["a", "b"])
