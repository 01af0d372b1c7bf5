"""The engine's channel to a manager that has only just started listening."""

import tempfile
from pathlib import Path

import grpc.aio
import pytest

from pyswarm.engine.node import Node
from pyswarm.proto.errors import SwarmError, Unreachable
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1.control_pb2_grpc import ControlStub


async def refusal_of(node: Node) -> SwarmError:
    await node.reset_manager_channel()
    with pytest.raises(SwarmError) as refused:
        await ControlStub(node.channel(node.paths.manager_socket)).GetInfo(pb.GetInfoRequest())
    return refused.value


async def test_a_call_right_after_unlock_does_not_inherit_the_failure_of_one_before() -> None:
    with tempfile.TemporaryDirectory() as root:
        # gRPC releases a closed channel's connection attempts lazily: the other engine simulates that delay.
        node, other = (Node(NodePaths(Path(root))) for _ in range(2))
        node.paths.run.mkdir(parents=True)
        assert [isinstance(await refusal_of(each), Unreachable) for each in (other, node)] == [True, True]
        manager = grpc.aio.server()
        manager.add_insecure_port(f"unix:{node.paths.manager_socket}")
        await manager.start()
        try:
            assert not isinstance(await refusal_of(node), Unreachable), "a server without methods has answered"
        finally:
            await node.close()
            await other.close()
            await manager.stop(0)
