"""A service's logs and the cluster's events, in front of a scripted manager."""

from collections.abc import AsyncIterator
from pathlib import Path
from urllib.parse import quote

import pytest
from lib.docker_api.client import EngineClient, running_engine
from lib.docker_api.fake_daemons import FakeNode

from pyswarm.common.docker_api.frames import STDERR, STDOUT, frame
from pyswarm.proto.v1 import control_pb2, logs_pb2, types_pb2


@pytest.fixture
def node(tmp_path: Path) -> FakeNode:
    chunks = [
        types_pb2.LogLines(timestamp=1, stream="stdout", data=b"one\r\n\nthree"),
        types_pb2.LogLines(timestamp=2, stream="stderr", data=b"four"),
    ]
    replies = {
        "ListServices": control_pb2.ListServicesResponse(services=[types_pb2.Service(id="s")]),
        "SubscribeLogs": [logs_pb2.LogMessage(task_id="t", node_id="n", pieces=chunks)],
        "WatchEvents": [],
        "Events": [],
    }
    node = FakeNode(tmp_path, replies)
    node.set_member(True)
    node.paths.manager_socket.parent.mkdir(parents=True, exist_ok=True)
    node.paths.manager_socket.touch()
    return node


@pytest.fixture
async def engine(node: FakeNode) -> AsyncIterator[EngineClient]:
    async with running_engine(node.paths, node=node) as client:
        yield client


@pytest.mark.parametrize("client", ["Docker-Client/28", "collector"])
async def test_each_line_has_a_frame_with_the_details_and_for_other_clients_a_chunk(engine: EngineClient, client: str):
    target = "/services/s/logs?stdout=1&stderr=1&details=1"
    async with engine.asking("GET", target, headers={"User-Agent": client}) as (_, chunks):
        received = [chunk async for chunk in chunks]

    details = b"com.docker.swarm.node.id=n,com.docker.swarm.service.id=s,com.docker.swarm.task.id=t "
    lines = [(STDOUT, b"one\r\n"), (STDOUT, b"\n"), (STDOUT, b"three\n"), (STDERR, b"four\n")]
    frames = [frame(stream, details + line) for stream, line in lines]
    assert received == (frames if client == "collector" else [b"".join(frames)])


async def test_only_the_chosen_stream_is_sent(engine: EngineClient):
    response = await engine.ask("GET", "/services/s/logs?stderr=1&timestamps=1")
    assert response.body == frame(STDERR, b"1970-01-01T00:00:02.000000000Z four\n")


@pytest.mark.parametrize(("types", "expected"), [('["secret", "image"]', [["secret"]]), ('["container"]', [])])
async def test_the_managers_are_asked_only_for_the_types_of_events_in_the_filter(
    engine: EngineClient, node: FakeNode, types: str, expected: list[list[str]]
):
    filters = quote(f'{{"type": {types}}}')
    assert (await engine.ask("GET", f"/events?since=1&until=9&filters={filters}")).status == 200
    assert [request.kinds for name, request in node.calls if name == "Events"] == expected
