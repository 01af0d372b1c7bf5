"""`/events`: this node's events, in the runtime's order, and on a manager also the cluster's."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from functools import partial
from typing import Any, Final

from pyswarm.common.clients.container_lookup import add_current_ids
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.events import FILTERS, event_json, matches_filters
from pyswarm.engine.docker_json.version_changes import event_stream_format, for_client, is_known_event
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Chunks, OnDisconnect, Response, Streamed, json_line
from pyswarm.engine.http.router import Routes
from pyswarm.engine.lookup import find_container_id
from pyswarm.engine.node import Node
from pyswarm.engine.routes.cluster.info_events import cluster_events
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()

_QUEUE_SIZE: Final = 64

Event = dict[str, Any]


@routes.on("GET", "/events")
async def events(request: Request) -> Response:
    node, filters = request.node, request.filters(*FILTERS)
    since, until, now = request.timestamp("since"), request.timestamp("until"), request.received_at
    if until and until < since:
        raise InvalidArgument(
            f"`since` time ({request.text('since')}) cannot be after `until` time ({request.text('until')})"
        )
    # In Docker, `since=0`, or `until` alone, means from the beginning. The daemons read 0 as "now".
    if request.text("since") or until:
        since = max(since, 1.0)
    if node.has_local_access:
        filters = await add_current_ids(filters, "container", partial(find_container_id, node))
    is_past = bool(until) and until <= now
    queue: asyncio.Queue[Event | None] = asyncio.Queue(_QUEUE_SIZE)
    content_type, prefix = event_stream_format(request.headers.get("accept", ""), request.versions)

    def encoded(event: Event) -> bytes:
        is_shown = matches_filters(event, filters) and is_known_event(event, request.versions)
        return prefix + json_line(for_client("event", event, request.versions)) if is_shown else b""

    async def lines() -> Chunks:
        yield b""
        if since:
            end = until if is_past else now
            sources = _node_events(node, since, end), cluster_events(node, since, end, filters)
            past = [event for source in sources async for event in source]
            past.sort(key=lambda e: e["timeNano"])
            yield [line for line in map(encoded, past) if line]
        while not is_past and (event := await queue.get()) is not None:
            if line := encoded(event):
                yield line

    # Start from the time of the request, so that no event is lost between sending the headers and subscribing.
    async def follow_node() -> None:
        async with aclosing(_node_events(node, max(now, since), until)) as source:
            await _forward(source, queue)
        await queue.put(None)

    async def follow_cluster() -> None:
        async with aclosing(cluster_events(node, max(now, since), until, filters)) as source:
            await _forward(source, queue)

    feeders = () if is_past else (follow_node, follow_cluster)
    return Streamed(lines(), content_type, on_disconnect=OnDisconnect.CANCEL, feeders=feeders)


async def _node_events(node: Node, since: float, until: float) -> AsyncGenerator[Event, None]:
    """Yield this node's events, and end at `until` (0: never). Viewers and operators get none of them."""
    if not node.has_local_access:
        await (asyncio.sleep(max(0.0, until - SYSTEM_CLOCK.now())) if until else asyncio.Event().wait())
        return
    call = node.runtime.WatchEvents(pb.WatchEventsRequest(since=since, until=until, all_kinds=True))
    try:
        async for event in call:
            yield event_json(event)
    finally:
        call.cancel()


async def _forward(source: AsyncIterator[Event], queue: "asyncio.Queue[Event | None]") -> None:
    async for event in source:
        await queue.put(event)
