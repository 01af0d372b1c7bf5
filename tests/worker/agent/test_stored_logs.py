"""The agent's part of a search in stored logs."""

import asyncio
from pathlib import Path

import grpc.aio

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.proto.v1 import logs_pb2_grpc
from pyswarm.worker.agent.stored_logs import StoredLogs, search_stored_logs


async def test_a_node_whose_runtime_hangs_stays_silent_so_that_the_leader_goes_on_without_it(tmp_path: Path):
    is_asked = asyncio.Event()

    class HangingRuntime(logs_pb2_grpc.NodeLogsServicer):
        async def SearchLogs(self, request, context):
            is_asked.set()
            await asyncio.Event().wait()

    server = grpc.aio.server()
    logs_pb2_grpc.add_NodeLogsServicer_to_server(HangingRuntime(), server)
    server.add_insecure_port(f"unix:{tmp_path / 's'}")
    await server.start()

    sent: asyncio.Queue[pb.LogMessage] = asyncio.Queue()
    subscription = pb.LogSubscription(selection={"stack": "shop"})
    async with open_unix_channel(tmp_path / "s") as channel:
        search = asyncio.create_task(search_stored_logs(StoredLogs(channel, None, tmp_path), subscription, sent.put))
        await is_asked.wait()
        search.cancel()
        await asyncio.wait({search})
    await server.stop(None)
    assert sent.empty()
