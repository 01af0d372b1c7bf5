"""Drain this node: ask the managers to move its tasks elsewhere. Uses the node's certificate, so workers can too."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

import grpc.aio

from pyswarm.common.clients.managers import open_manager_pool
from pyswarm.common.concurrency.timeouts import time_limit_at
from pyswarm.common.node.instance import is_refused_as_duplicate
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.proto.errors import NotLeader, SwarmError, Unavailable
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import dispatcher_pb2_grpc

POLL_SECONDS = 0.25
CALL_TIMEOUT_SECONDS = 3.0

NO_RESPONSE_TIMEOUT_SECONDS = 10.0
"""How long to retry when no manager answers: enough for a few elections. Tasks cannot move without a manager."""

VOLUME_MOVE_WAIT_SECONDS = 15.0
"""How long to wait for the next move of a cluster volume to begin: enough for two retries."""


async def drain(paths: NodePaths, node: NodeRecord, *, seconds: float | None, say: Callable[[str], None]) -> str:
    """Return "" once no task is left here, or the reason for giving up. `seconds` defaults to the node's timeout."""
    if is_refused_as_duplicate(paths):
        return "this machine is a clone of another node, and the tasks belong to that node"
    pool = open_manager_pool(paths, node)
    now = asyncio.get_running_loop().time
    last_response_at, tasks_left, problem = now(), 0, "no manager answers"
    deadline = None if seconds is None else now() + seconds

    async def request_drain(channel: grpc.aio.Channel) -> pb.DrainResponse:
        return await _request_drain(channel, seconds=None if deadline is None else max(0.0, deadline - now()))

    try:
        async with time_limit_at(deadline):
            while now() - last_response_at < NO_RESPONSE_TIMEOUT_SECONDS:
                try:
                    response = await pool.call(request_drain)
                except (Unavailable, NotLeader) as error:
                    problem = error.message
                else:
                    if not response.tasks:
                        return ""
                    if response.tasks != tasks_left:
                        say(f"tasks left on this node: {response.tasks}")
                    last_response_at, tasks_left = now(), response.tasks
                    problem = f"timed out; tasks left: {tasks_left}"
                    if response.seconds_left <= 0:
                        break
                await asyncio.sleep(POLL_SECONDS)
    except TimeoutError:
        return problem
    except SwarmError as error:
        return error.message
    finally:
        await pool.close()
    return problem


async def drain_volumes(
    paths: NodePaths, node: NodeRecord, volumes: Sequence[str], *, stops_tasks: bool, say: Callable[[str], None]
) -> Sequence[str]:
    """After `drain`, wait while cluster volumes are being moved off this node. Return the volumes that remain."""
    if is_refused_as_duplicate(paths):
        return ()  # they belong to the original node
    pool, now = open_manager_pool(paths, node), asyncio.get_running_loop().time
    progress_at, reported = now(), ""
    try:
        while volumes and now() - progress_at < VOLUME_MOVE_WAIT_SECONDS:
            try:
                response = await pool.call(partial(_request_drain, seconds=0.0 if stops_tasks else None))
            except SwarmError as error:
                line = f"failed to ask the managers about this node's cluster volumes: {error.message}"
            else:
                volumes = response.volumes
                progress_at = now() if response.is_moving_volumes else progress_at
                line = f"cluster volumes left on this node: {len(volumes)}"
            if volumes and line != reported:
                say(reported := line)
            await asyncio.sleep(POLL_SECONDS)
    finally:
        await pool.close()
    return volumes


async def _request_drain(channel: grpc.aio.Channel, *, seconds: float | None) -> pb.DrainResponse:
    stub = dispatcher_pb2_grpc.DispatcherStub(channel)
    response: pb.DrainResponse = await stub.Drain(pb.DrainRequest(seconds=seconds), timeout=CALL_TIMEOUT_SECONDS)
    return response
