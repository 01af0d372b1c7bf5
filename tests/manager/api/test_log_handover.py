"""What the leader records when a node hands over logs, and which node those logs are said to come from."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import grpc.aio
import pytest
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.log_handover import LogHandover
from pyswarm.manager.api.logs import LogBroker
from pyswarm.manager.store.changes import Create, Plan
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.states import NodeState, Role
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.proto.v1 import logs_pb2_grpc


class Leader(logs_pb2_grpc.NodeLogsServicer):
    """Also stands for the leader's runtime, and keeps the origin of each log that it is given."""

    def __init__(self, socket: Path) -> None:
        self.store = Store()
        self.writer = Writer(SingleNodeConsensus(self.store), self.store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
        self.broker = LogBroker(store=self.store, entropy=SYSTEM_ENTROPY)
        self.handover = LogHandover(self.broker, socket, self.store, self.writer, "leader")
        self.origins: list[str] = []

    async def ImportLogs(self, messages, context):
        self.origins += [message.source.node_id async for message in messages if message.HasField("source")]
        return pb.ImportLogsResponse()


@pytest.fixture
async def leader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Leader]:
    monkeypatch.setattr("pyswarm.manager.api.log_handover.check_caller", lambda: None)
    leader = Leader(tmp_path / "s")
    objects = [
        a_cluster(),
        a_node("leader", role=Role.MANAGER),
        a_node("worker"),
        a_node("leaving", state=NodeState.DOWN),
        replace(a_node("left", state=NodeState.DOWN), has_handed_over_logs=True),
    ]
    await leader.writer.update(lambda _: Plan(tuple(map(Create, objects)), why="a test"))

    server = grpc.aio.server()
    logs_pb2_grpc.add_NodeLogsServicer_to_server(leader, server)
    server.add_insecure_port(f"unix:{tmp_path / 's'}")
    await server.start()
    yield leader
    await server.stop(None)


async def logs_of(*origins: str) -> AsyncIterator[pb.HandOverLogsMessage]:
    for origin in origins:
        yield pb.HandOverLogsMessage(message={"source": {"task_id": "t1", "node_id": origin}})
    yield pb.HandOverLogsMessage(is_complete=True)


async def test_a_former_manager_passes_on_the_logs_of_a_node_that_has_left_under_that_nodes_name(leader: Leader):
    """A search skips a manager's copies of the logs of a node that is connected."""
    await leader.handover.receive("worker", logs_of("left", "", "leader"))
    assert leader.origins == ["left", "worker", "worker"]


async def test_a_node_that_has_left_is_recorded_as_having_handed_over_its_logs(leader: Leader):
    await leader.handover.receive("leaving", logs_of(""))
    assert leader.store.view.node("leaving").has_handed_over_logs


@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_a_node_whose_removal_was_interrupted_has_not_handed_over_what_it_writes_later(
    leader: Leader, is_interrupted: bool
):
    instructions = leader.broker.listen("worker", searches=True)
    instruction = asyncio.ensure_future(anext(instructions))
    removal = asyncio.create_task(leader.handover.collect("worker"))
    assert (await instruction).hand_over
    if is_interrupted:
        removal.cancel()
        await asyncio.wait({removal})

    await leader.handover.receive("worker", logs_of(""))
    await asyncio.wait({removal})
    await instructions.aclose()
    assert leader.store.view.node("worker").has_handed_over_logs is not is_interrupted
