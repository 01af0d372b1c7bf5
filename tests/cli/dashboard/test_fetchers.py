"""The queries that the managers relay to nodes: a task's last output, and the volumes of all nodes."""

from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

from lib.specs.builders import a_node
from msgspec.structs import replace

from pyswarm.cli.dashboard.fetchers import follow
from pyswarm.cli.dashboard.records import LastOutputQuery, NodeVolumesQuery, Query
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.objects import DOCKER_RUNTIME, Node
from pyswarm.proto.v1 import logs_pb2, node_storage_pb2, runtime_pb2


async def first_result(query: Query[Any], client: Any, *nodes: Node) -> Any:
    mirror: Any = SimpleNamespace(state=SimpleNamespace(nodes={node.id: node for node in nodes}))
    return await anext(follow(query, client, mirror))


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
