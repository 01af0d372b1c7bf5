"""Serve `Networks` on `worker.sock` for a CLI that may not read the node's key, by forwarding to the managers.

Calls carry the node's certificate, so the managers allow only what they allow this worker.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from pyswarm.common.clients.managers import open_manager_pool
from pyswarm.common.node.node_record import read_node_record
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1.networks_pb2_grpc import NetworksStub

_CALL_SECONDS = 30.0


class NetworksForwarder:
    def __init__(self, paths: NodePaths) -> None:
        self._paths = paths

    def __getattr__(self, method: str) -> Callable[[object, object], Awaitable[Any]]:
        return partial(self._forward, method)

    async def _forward(self, method: str, request: object, _context: object) -> Any:
        record = read_node_record(self._paths.node_file)
        if record is None:
            raise FailedPrecondition("this node has just left its cluster", remedy="Run the command again.")
        pool = open_manager_pool(self._paths, record)
        try:
            return await pool.call(
                lambda channel: getattr(NetworksStub(channel), method)(request, timeout=_CALL_SECONDS)
            )
        finally:
            await pool.close()
