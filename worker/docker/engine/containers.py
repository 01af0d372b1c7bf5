"""Look up and watch this node's containers on the Engine. All other containers are hidden from callers."""

import asyncio
import json
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Final, NamedTuple
from urllib.parse import quote

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import NotFound, SwarmError, Unavailable, Unreachable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.docker.engine.client import EngineClient
from pyswarm.worker.docker.engine.errors import EngineFailure
from pyswarm.worker.docker.engine.events import EventStream, looks_complete
from pyswarm.worker.docker.engine.inspection import (
    ID_LABEL,
    NODE_LABEL,
    SIGKILL,
    SIGTERM,
    Signal,
    fallback_inspection,
    own_id,
    parse_container,
)

log = get_logger(__name__)

RECONNECT_SECONDS = 0.5
RESYNC_SECONDS = 15.0
"""How often a watch lists the containers: the Engine drops events for a slow reader, and sends none if it hangs."""
INSPECT_SECONDS = 5.0
"""The timeout of an inspection, after which a watch retries. A start that is stuck on a volume blocks inspection."""
REPLAY_SECONDS: Final = 2
"""The Engine responds to an events request before it has subscribed, so recent events are replayed to cover the gap."""
SIGNAL_SECONDS: Final = 5.0
"""A signal sent within this time of a stop request or of the Engine's shutdown is attributed to that cause."""
DRAIN_SECONDS: Final = 3.0
"""How long a watch still reads events after a failed request. It must be less than SIGNAL_SECONDS."""

_STATE_EVENTS: Final = ("create", "start", "pause", "unpause", "oom", "kill", "die", "rename", "destroy")


class InspectedContainer(NamedTuple):
    container: pb.Container
    json: JsonObject

    @property
    def path(self) -> str:
        """The container's URL. It uses the Engine's id, because a foreign container could take over the name."""
        return f"/containers/{self.json.text('Id')}"


async def inspect_by_name(client: EngineClient, name: str) -> JsonObject:
    """Inspect the container with this name or id, even if this node did not create it. Raises NotFound."""
    return await client.get(f"/containers/{quote(name, safe='')}/json", action=f"inspect container {name}")


class OwnContainers:
    def __init__(self, client: EngineClient, node_id: str, foreign_signals: dict[str, Signal]) -> None:
        self._client = client
        self._node_id = node_id
        self.health: dict[str, pb.ContainerHealth] = {}
        """The health that the agent has reported, by container id. The Engine has no way to store it."""
        self.signalled_at: dict[str, float] = {}
        """When the agent last stopped a container or sent it a signal, by container id."""
        self._foreign_signals = foreign_signals
        self._watches: dict[int, dict[str, pb.Container]] = {}
        """The last state that each open watch has reported, by container id."""

    def forget(self, container_id: str) -> None:
        self.health.pop(container_id, None)
        self.signalled_at.pop(container_id, None)
        self._foreign_signals.pop(container_id, None)

    async def get(self, container_id: str) -> InspectedContainer:
        if (inspected := await self.find(container_id)) is None:
            raise NotFound(f"no such container: {container_id}")
        return inspected

    async def find(self, container_id: str) -> InspectedContainer | None:
        try:
            inspection = await self._inspect(container_id)
        except NotFound:
            inspection = JsonObject({})
        labels = inspection.inner("Config").text_map("Labels")
        if not container_id or own_id(labels, (inspection.text("Name"),), self._node_id) != container_id:
            self.forget(container_id)
            return None
        container = parse_container(inspection, self._foreign_signals.get(container_id))
        if container_id in self.health:
            container.health.CopyFrom(self.health[container_id])
        for reported in self._watches.values():
            # The caller has now seen the container, so a watch must report its removal even if it never saw it.
            reported.setdefault(container_id, pb.Container(id=container_id))
        return InspectedContainer(container, inspection)

    def without_unconfirmed_exit(self, container: pb.Container) -> pb.Container:
        """Return a container that looks complete as still running, if an open watch has yet to report its exit.

        Only a watch can tell whether it was interrupted: see `EventStream.awaits_die_event`.
        """
        reports = (reported.get(container.id) for reported in self._watches.values())
        is_confirmed = any(report is not None and report.state == pb.STOPPED for report in reports)
        if is_confirmed or not self._watches or not looks_complete(container):
            return container

        running = pb.Container()
        running.CopyFrom(container)
        running.state = pb.CONTAINER_RUNNING
        running.finished_at = 0.0
        return running

    async def _inspect(self, container_id: str) -> JsonObject:
        """The Engine lists and removes a container that has lost its writable layer, but never inspects it again.

        Such a container counts as failed, so that it does not block the node. Raises NotFound or Unavailable.
        """
        try:
            return await inspect_by_name(self._client, container_id)
        except EngineFailure as error:
            failure = error
        try:
            entry = (await self._list()).get(container_id)
        except EngineFailure as error:
            raise Unavailable(error.message, remedy=error.remedy) from error
        if entry is None:
            raise NotFound(f"no such container: {container_id}") from failure
        if entry.text("State") not in ("created", "exited", "dead"):
            raise Unavailable(failure.message, remedy=failure.remedy) from failure
        try:
            return await inspect_by_name(self._client, container_id)  # a brief failure must not lose the exit code
        except EngineFailure as error:
            return fallback_inspection(entry, container_id, error.message)

    async def all(self) -> list[pb.Container]:
        """Raises only Unavailable: whatever makes the listing fail, the agent can only wait for Docker Engine."""
        try:
            inspected = [await self.find(container_id) for container_id in await self._statuses()]
        except SwarmError as error:
            raise Unavailable(error.message, remedy=error.remedy) from error
        return [result.container for result in inspected if result is not None]

    async def watch(self) -> AsyncIterator[pb.Container]:
        """Yield every container, then each change, across the Engine's outages.

        Raises Unavailable only if the Engine fails before the first container is known.
        """
        reported: dict[str, pb.Container] = {}
        self._watches[id(reported)] = reported
        try:
            async with aclosing(self._changes(reported)) as changes:
                async for change in changes:
                    yield change
        finally:
            del self._watches[id(reported)]

    async def _changes(self, reported: dict[str, pb.Container]) -> AsyncGenerator[pb.Container, None]:
        postponed: set[str] = set()
        has_connected = False
        last_error = ""
        while True:
            try:
                async with (
                    self._subscription() as events,
                    aclosing(self._changed_ids(events, reported, postponed)) as batches,
                ):
                    async for container_ids in batches:
                        for container_id in container_ids:
                            change = await self._refresh(container_id, events, reported, postponed)
                            if change is not None:
                                yield change
                        if last_error:
                            log.info("reconnected to Docker Engine")
                        has_connected = True
                        last_error = ""
            except SwarmError as error:
                if not has_connected and not reported:
                    raise Unavailable(error.message, remedy=error.remedy) from error
                self._assume_shutdown(reported)
                if error.message != last_error:
                    log.warning("failed to watch Docker Engine; reconnecting", reason=error.message)
                last_error = error.message
            await asyncio.sleep(RECONNECT_SECONDS)

    @asynccontextmanager
    async def _subscription(self) -> AsyncIterator[EventStream]:
        since = int(time.time()) - REPLAY_SECONDS
        query = {"filters": self._filters(type=["container"], event=list(_STATE_EVENTS)), "since": str(since)}
        async with self._client.stream("GET", "/events", action="send its events", query=query) as content:
            events = EventStream(content, self._record_event, since=since)
            try:
                yield events
            except Unreachable:
                # An Engine that shuts down closes its socket first. Its `kill` events still follow on this stream.
                await events.drain(seconds=DRAIN_SECONDS)
                raise

    async def _changed_ids(
        self, events: EventStream, reported: dict[str, pb.Container], postponed: set[str]
    ) -> AsyncGenerator[list[str], None]:
        """Yield the ids of containers that may have changed: at first, all of them.

        An event only prompts an inspection, so repeated and reordered ones do no harm.
        """
        loop = asyncio.get_running_loop()
        statuses = await self._statuses()
        yield sorted({*statuses, *reported})

        listed_at = loop.time()
        while True:
            resync_at = listed_at + (RECONNECT_SECONDS if postponed else RESYNC_SECONDS)
            if loop.time() >= resync_at:
                previous = statuses
                statuses = await self._statuses()
                changed = {id for id, _ in previous.items() ^ statuses.items()}
                yield sorted(changed | postponed | (reported.keys() ^ statuses.keys()))
                listed_at = loop.time()
            elif container_ids := await events.read(deadline=resync_at):
                # The next listing cannot tell whether these changed again after their inspection.
                statuses |= dict.fromkeys(container_ids, "")
                yield container_ids

    def _assume_shutdown(self, reported: dict[str, pb.Container]) -> None:
        """Assume that the Engine is shutting down if it fails just after a signal that the agent did not request.

        In that case it stops all containers, and the events for those stops are lost.
        """
        latest = max(self._foreign_signals.values(), key=lambda signal: signal.sent_at, default=None)
        if latest is not None and time.time() - latest.sent_at <= SIGNAL_SECONDS:
            for container in reported.values():
                earlier = self._foreign_signals.get(container.id)
                has_recent_signal = earlier is not None and latest.sent_at - earlier.sent_at <= SIGNAL_SECONDS
                if container.state != pb.STOPPED and not has_recent_signal:
                    self._foreign_signals[container.id] = Signal(SIGTERM, latest.sent_at)

    def _record_event(self, event: JsonObject) -> str:
        """Return the id of the event's container, if it may be this node's."""
        attributes = event.inner("Actor").text_map("Attributes")
        container_id = own_id(attributes, (f"/{attributes.get('name')}",), self._node_id)
        if container_id and event.text("Action") == "kill":
            signal = Signal(attributes.get("signal", ""), event.integer("timeNano") / 1e9)
            was_requested = 0 <= signal.sent_at - self.signalled_at.get(container_id, 0.0) <= SIGNAL_SECONDS
            # If the container still exits with 0, it has obeyed the earlier signal just before SIGKILL.
            ends_grace_period = signal.number == SIGKILL and container_id in self._foreign_signals
            if not was_requested and not ends_grace_period:
                self._foreign_signals[container_id] = signal
        return attributes.get(ID_LABEL, "")  # also after a rename

    async def _refresh(
        self, container_id: str, events: EventStream, reported: dict[str, pb.Container], postponed: set[str]
    ) -> pb.Container | None:
        """Update `reported` or `postponed`, and return the change to report, if there is one."""
        try:
            async with asyncio.timeout(INSPECT_SECONDS):
                inspected = await self.find(container_id)
        except TimeoutError:
            postponed.add(container_id)
            return None
        if inspected is not None and events.awaits_die_event(inspected.container):
            postponed.add(container_id)
            return None

        postponed.discard(container_id)
        if inspected is None:
            return None if reported.pop(container_id, None) is None else pb.Container(id=container_id, removed=True)
        if reported.get(container_id) == inspected.container:
            return None
        reported[container_id] = inspected.container
        return inspected.container

    async def _statuses(self) -> dict[str, str]:
        """Return Docker Engine's status string for each container, keyed by pyswarm's id."""
        return {id: entry.text("State") for id, entry in (await self._list()).items()}

    async def _list(self) -> dict[str, JsonObject]:
        query = {"all": "1", "filters": self._filters()}
        entries = await self._client.get_list("/containers/json", action="list its containers", query=query)
        ids = (own_id(entry.text_map("Labels"), entry.texts("Names"), self._node_id) for entry in entries)
        return {id: entry for id, entry in zip(ids, entries, strict=True) if id}

    def _filters(self, **others: list[str]) -> str:
        return json.dumps({"label": [f"{NODE_LABEL}={self._node_id}"], **others})
