"""The agent's part of a search in stored logs."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf
from pathlib import Path

import grpc.aio
import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.proto.v1 import logs_pb2_grpc
from pyswarm.worker.agent.stored_logs import StoredLogs, search_stored_logs

SUBSCRIPTION = pb.LogSubscription(selection={"stack": "shop"})


@asynccontextmanager
async def stored_logs(runtime: logs_pb2_grpc.NodeLogsServicer, directory: Path) -> AsyncIterator[StoredLogs]:
    server = grpc.aio.server()
    logs_pb2_grpc.add_NodeLogsServicer_to_server(runtime, server)
    server.add_insecure_port(f"unix:{directory / 's'}")
    await server.start()
    try:
        async with open_unix_channel(directory / "s") as channel:
            yield StoredLogs(channel, None, directory)
    finally:
        await server.stop(None)


async def test_a_node_whose_runtime_hangs_stays_silent_so_that_the_leader_goes_on_without_it(tmp_path: Path):
    is_asked = asyncio.Event()

    class HangingRuntime(logs_pb2_grpc.NodeLogsServicer):
        async def SearchLogs(self, request, context):
            is_asked.set()
            await asyncio.Event().wait()

    sent: asyncio.Queue[pb.LogMessage] = asyncio.Queue()
    async with stored_logs(HangingRuntime(), tmp_path) as stored:
        search = asyncio.create_task(search_stored_logs(stored, SUBSCRIPTION, sent.put))
        await is_asked.wait()
        search.cancel()
        await asyncio.wait({search})
    assert sent.empty()


async def test_a_search_ends_with_a_note_if_the_runtime_hangs_in_its_middle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    class HangingRuntime(logs_pb2_grpc.NodeLogsServicer):
        async def SearchLogs(self, request, context):
            yield pb.LogMessage(reached=1.0)
            await asyncio.Event().wait()

    sent = []

    async def emit(message: pb.LogMessage) -> None:
        sent.append(message)
        monkeypatch.setattr("pyswarm.worker.agent.stored_logs._SILENCE_SECONDS_MAX", 0.01)

    async with stored_logs(HangingRuntime(), tmp_path) as stored, asyncio.timeout(TIMEOUT_SECONDS):
        await search_stored_logs(stored, SUBSCRIPTION, emit)
    assert [message.reached for message in sent] == [1.0, 0.0, inf]
    assert "its runtime has not answered" in sent[1].note
