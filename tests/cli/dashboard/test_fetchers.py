"""The queries that do more than one call: a task's last output, the volumes of all nodes, and the audit log."""

import asyncio
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from lib.sim.virtual_time import VirtualLoop
from lib.specs.builders import a_node
from msgspec.structs import replace

from pyswarm.cli.dashboard.change_signal import ChangeSignal
from pyswarm.cli.dashboard.fetchers import follow
from pyswarm.cli.dashboard.records import AuditQuery, LastOutputQuery, NodeVolumesQuery, Query
from pyswarm.common.audit_record import Record
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.objects import DOCKER_RUNTIME, Node
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.v1 import audit_pb2, logs_pb2, node_storage_pb2, runtime_pb2


async def first_result(query: Query[Any], client: Any, *nodes: Node) -> Any:
    return await anext(follow(query, client, mirror_of(*nodes)))


def mirror_of(*nodes: Node) -> Any:
    return SimpleNamespace(state=SimpleNamespace(nodes={node.id: node for node in nodes}), committed=ChangeSignal())


async def test_the_last_output_is_15_lines_without_escape_sequences() -> None:
    async def logs(**_: Any) -> AsyncIterator[logs_pb2.LogMessage]:
        for number in range(40):
            yield logs_pb2.LogMessage(data=b"\x1b[31mline\x1b[0m %d" % number)

    output = await first_result(LastOutputQuery("t1"), SimpleNamespace(logs=logs))
    assert output.splitlines() == [f"line {number}" for number in range(25, 40)]


async def test_nodes_without_an_answer_are_named_beside_the_volumes_of_the_others() -> None:
    async def get_storage(request: Any, **_: Any) -> node_storage_pb2.NodeStorageReport:
        if request.node_id != "w1":
            raise Unavailable("it is down", remedy="Start it.")
        size_bytes = 7 if request.volume_sizes else None
        return node_storage_pb2.NodeStorageReport(
            volumes=[node_storage_pb2.NodeVolume(volume=runtime_pb2.Volume(name="data"), size_bytes=size_bytes)]
        )

    client = SimpleNamespace(channel=SimpleNamespace(unary_unary=lambda *_, **__: get_storage))
    docker = a_node("w3")
    docker = replace(docker, description=replace(docker.description, runtime=DOCKER_RUNTIME))
    for with_sizes, size_bytes in ((False, None), (True, 7)):
        volumes = await first_result(NodeVolumesQuery(with_sizes), client, a_node("w1"), a_node("w2"), docker)
        assert [(row["Name"], row["Node"], row["SizeBytes"]) for row in volumes.rows] == [("data", "w1", size_bytes)]
        assert [(node, reason.partition(".")[0]) for node, reason in volumes.failures] == [
            ("w2", "it is down"),
            ("w3", "it uses Docker Engine"),
        ]


def test_a_node_that_boots_is_measured_at_once_and_alone() -> None:
    mirror, asked = mirror_of(a_node("w1"), a_node("w2", state=NodeState.DOWN)), []

    async def get_storage(request: Any, **_: Any) -> node_storage_pb2.NodeStorageReport:
        asked.append(request.node_id)
        if mirror.state.nodes[request.node_id].status.state is NodeState.DOWN:
            raise Unavailable("it is down")
        return node_storage_pb2.NodeStorageReport(volumes=[{"volume": {"name": "data"}}])

    async def listed_nodes() -> list[list[str]]:
        client: Any = SimpleNamespace(channel=SimpleNamespace(unary_unary=lambda *_, **__: get_storage))
        results = follow(NodeVolumesQuery(with_sizes=True), client, mirror)
        listings = [await anext(results)]
        for state in (NodeState.READY, NodeState.DOWN):
            mirror.state.nodes = {**mirror.state.nodes, "w2": a_node("w2", state=state)}
            mirror.committed.notify()
            async with asyncio.timeout(2):
                listings.append(await anext(results))
        return [[row["Node"] for row in listing.rows] for listing in listings]

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        assert runner.run(listed_nodes()) == [["w1"], ["w1", "w2"], ["w1"]]
    assert sorted(asked) == ["w1", "w2", "w2", "w2"]


@pytest.mark.parametrize("text", ["needle", "anonymous", "replicas", "REFUSED", "3 more times"])
async def test_the_audit_log_is_searched_from_its_start_for_all_that_a_row_shows(text: str) -> None:
    usual = Record(number=2, time=datetime.now(UTC), manager="m", result="ok", action="node.update", user="al")
    first = replace(usual, number=1, user="", object="needle", fields=("replicas",), result="refused", count=3)

    async def list_records(request: Any) -> AsyncIterator[audit_pb2.ListAuditRecordsResponse]:
        assert request.filter.since == 0
        for records in ([], [first, *[usual] * 1001]):
            yield audit_pb2.ListAuditRecordsResponse(records=map(msgspec.json.encode, records))

    client = SimpleNamespace(channel=SimpleNamespace(unary_stream=lambda *_, **__: list_records))
    assert (await first_result(AuditQuery(text), client)).records == (first,)
