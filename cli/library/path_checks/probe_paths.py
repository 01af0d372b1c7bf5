"""Ask the leader for a check of the ports between this node and others, in both directions."""

from collections.abc import Sequence

from pyswarm.cli.library.path_checks.facts import PathFacts
from pyswarm.common.node.addresses import machine_addresses
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.proto.errors import SwarmError, Unreachable
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import path_checks_pb2 as pb
from pyswarm.proto.v1 import path_checks_pb2_grpc

CHECK_TIMEOUT_SECONDS = 10.0


async def probe_paths(paths: NodePaths, managers: Sequence[str]) -> PathFacts | None:
    """Call the first of `managers` that is reachable. Needs root, for the node's key."""
    facts = None
    for manager in managers:
        try:
            async with open_channel(manager, channel_credentials(paths.certificates)) as channel:
                stub = path_checks_pb2_grpc.PathChecksStub(channel)
                response = await stub.CheckPaths(pb.CheckPathsRequest(), timeout=CHECK_TIMEOUT_SECONDS)
        except Unreachable as error:
            facts = _failed(error)
        except SwarmError as error:
            return _failed(error)
        else:
            return PathFacts(response, frozenset(entry.address for entry in machine_addresses()))
    return facts


def _failed(error: SwarmError) -> PathFacts:
    return PathFacts(pb.CheckPathsResponse(own=pb.PathEnd(error=error.message)), frozenset())
