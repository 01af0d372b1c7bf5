"""The floor of pyswarm's idle CPU time in peers.py: three managers without nodes, and a bare grpc.aio echo server.

The server has one stream with mutual TLS for each node, and gets pyswarm's heartbeat rate, evenly spread. It
neither decodes nor authorizes a message, and no follower forwards one.

    python tests/bench/peers_floor.py CERTIFICATE_DIRECTORY     run the server
"""

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pyswarm.manager  # noqa: F401 - configures gRPC as in a daemon
from pyswarm.common.heartbeat_timing import period_seconds
from pyswarm.common.rpc.fast_loop import GrpcUvloop
from pyswarm.common.rpc.limits import FLOW_CONTROL_OPTIONS
from pyswarm.common.rpc.server import OPTIONS
from pyswarm.common.rpc.tls import channel_credentials, server_credentials
from pyswarm.proto.model.spec import ClusterSpec

# isort: split
# After pyswarm, which restricts gRPC to TLS 1.3.
import grpc
import grpc.aio

sys.path.insert(0, str(Path(__file__).parents[1]))

from peers_pyswarm import PyswarmControlPlane

ADDRESS = "127.0.0.1:4000"
CONNECT_SECONDS = 20.0


class FloorControlPlane(PyswarmControlPlane):
    name = "floor"
    has_memory_figure = False

    async def add_nodes(self, count: int) -> None:
        paths = self._managers.all[0].paths
        certificates, node_id = paths.certificates, json.loads(paths.node_file.read_text())["node_id"]
        self._server = await asyncio.create_subprocess_exec(sys.executable, __file__, certificates)
        os.nice(10)  # like the simulated agents
        period = period_seconds(ClusterSpec().heartbeat_period_seconds, count)
        options = (*FLOW_CONTROL_OPTIONS, ("grpc.ssl_target_name_override", node_id))
        # Each channel has its own credentials, so gRPC does not share a connection between them.
        channels = [grpc.aio.secure_channel(ADDRESS, channel_credentials(certificates), options) for _ in range(count)]
        for channel in channels:
            await asyncio.wait_for(channel.channel_ready(), CONNECT_SECONDS)
        self._clients = []
        for channel in channels:
            self._clients.append(asyncio.create_task(send_heartbeats(channel, period)))
            await asyncio.sleep(period / count)

    async def place(self, name: str, replicas: int) -> None:
        """There are no nodes to place a replica on."""

    def pids(self) -> list[int]:
        if any(client.done() for client in self._clients):
            raise RuntimeError("a stream to the echo server has ended")
        return [*super().pids(), self._server.pid]


async def send_heartbeats(channel: grpc.aio.Channel, period: float) -> None:
    call: Any = channel.stream_stream("/floor/Echo")()
    while True:
        await call.write(b"heartbeat")
        await call.read()
        await asyncio.sleep(period)


async def serve(certificates: Path) -> None:
    async def echo(requests: AsyncIterator[bytes], _context: Any) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request

    handler = grpc.method_handlers_generic_handler("floor", {"Echo": grpc.stream_stream_rpc_method_handler(echo)})
    server = grpc.aio.server(handlers=[handler], options=OPTIONS)
    server.add_secure_port(ADDRESS, server_credentials(certificates))
    await server.start()
    await server.wait_for_termination()


CONTROL_PLANE = FloorControlPlane

if __name__ == "__main__":
    with asyncio.Runner(loop_factory=GrpcUvloop) as runner:
        runner.run(serve(Path(sys.argv[1])))
