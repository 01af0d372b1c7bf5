"""Routes for a container's processes (`top`) and resource usage (`stats`)."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Final

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.container_state import name_of
from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.engine.docker_json.stats import stats_json
from pyswarm.engine.docker_json.top import top_json
from pyswarm.engine.docker_json.version_changes import Json, for_client
from pyswarm.engine.http.errors import HttpError
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import JSON, OnDisconnect, Response, Streamed, json_line, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.lookup import emit_event, find_container, require_running
from pyswarm.engine.node import Node
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()

SAMPLE_SECONDS: Final = 1.0


@routes.on("GET", "/containers/{name}/top")
async def top(request: Request) -> Response:
    container = await find_container(request.node, request.name)
    require_running(container)
    processes = await request.node.runtime.TopContainer(pb.ContainerId(id=container.id))
    response = json_response(top_json(processes, request.text("ps_args"), SYSTEM_CLOCK.now()))
    await emit_event(request.node, container, "top")
    return response


@routes.on("GET", "/containers/{name}/stats")
async def stats(request: Request) -> Response:
    streams, one_shot = request.flag("stream", True), request.flag("one-shot") and request.version >= (1, 41)
    if streams and one_shot:
        raise InvalidArgument("cannot have stream=true and one-shot=true")
    node = request.node
    container = await find_container(node, request.name)

    def document(current: pb.ContainerStats, previous: pb.ContainerStats) -> Json:
        result = stats_json(current, previous, shown_id=shown_id(container.id), name=name_of(container))
        return for_client("stats", result, request.versions)

    first = await _sample(node, container.id)
    if not streams:
        if one_shot or not first.read_at:
            return json_response(document(first, pb.ContainerStats()))
        await asyncio.sleep(SAMPLE_SECONDS)
        return json_response(document(await _sample(node, container.id), first))

    async def samples() -> AsyncGenerator[bytes, None]:
        previous, current = pb.ContainerStats(), first
        while True:
            yield json_line(document(current, previous))
            await asyncio.sleep(SAMPLE_SECONDS)
            try:
                previous, current = current, await _sample(node, container.id)
            except NotFound:
                return

    return Streamed(samples(), JSON, on_disconnect=OnDisconnect.CANCEL)


async def _sample(node: Node, container_id: str) -> pb.ContainerStats:
    """Return empty stats while the container is not running. Raises NotFound once it is removed."""
    response = await node.runtime.GetStats(pb.GetStatsRequest(ids=[container_id], details=True))
    return next((sample for sample in response.stats if sample.HasField("details")), pb.ContainerStats())


@routes.on("GET", "/containers/{name}/checkpoints")
@routes.on("POST", "/containers/{name}/checkpoints")
async def checkpoints(_: Request) -> Response:
    raise HttpError(501, "checkpoints are not supported", remedy="Store persistent data in a volume.")
