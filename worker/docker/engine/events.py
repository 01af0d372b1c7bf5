"""Read one subscription to the Engine's events. containers.py inspects the containers that they name."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress

import aiohttp

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.docker.engine.errors import ENGINE_LOG_REMEDY
from pyswarm.worker.docker.engine.streams import JsonLines

DIE_EVENT_SECONDS = 2.0
"""How long a clean exit waits for its `die` event, which the Engine may have dropped."""


class EventStream:
    """The events from the Unix time `since`. `record` gets each one, and returns its container's id or ""."""

    def __init__(self, content: aiohttp.StreamReader, record: Callable[[JsonObject], str], *, since: float) -> None:
        self._content = content
        self._record = record
        self._since = since
        self._lines = JsonLines()
        self._read_at = 0.0
        """When the latest read ended, on the loop's clock."""
        self._die_deadlines: dict[str, float] = {}
        """Until when a container's `die` event is awaited, by container id. In the past once it has arrived."""

    async def read(self, *, deadline: float) -> list[str]:
        """Return the ids of the containers in the next events, or none at the deadline. Raises Unavailable."""
        try:
            async with asyncio.timeout_at(deadline):
                chunk = await self._content.readany()
        except TimeoutError:
            return []
        finally:
            self._read_at = asyncio.get_running_loop().time()
        if not chunk:
            raise Unavailable("Docker Engine ended its stream of events", remedy=ENGINE_LOG_REMEDY)

        container_ids = set()
        for event in self._lines.feed(chunk):
            container_id = self._record(event)
            container_ids.add(container_id)
            if event.text("Action") == "die":
                self._die_deadlines[container_id] = -math.inf
            elif event.text("Action") in ("start", "destroy"):
                self._die_deadlines.pop(container_id, None)
        return sorted(container_ids - {""})

    async def drain(self, *, seconds: float) -> None:
        """Record the remaining events, until the stream ends or breaks, or for that long."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        with suppress(Unavailable, aiohttp.ClientError, ConnectionError):
            while loop.time() < deadline:
                await self.read(deadline=deadline)

    def awaits_die_event(self, container: pb.Container) -> bool:
        """Return whether it is too early to trust that this container has completed.

        An inspection can overtake the `kill` event which shows that the container was interrupted. The `die` event
        cannot, because it follows in the same stream.
        """
        if not looks_complete(container) or container.finished_at < self._since:
            return False

        now = asyncio.get_running_loop().time()
        deadline = self._die_deadlines.setdefault(container.id, now + DIE_EVENT_SECONDS)
        return self._read_at < deadline


def looks_complete(container: pb.Container) -> bool:
    return container.state == pb.STOPPED and not container.exit_code and not container.error
