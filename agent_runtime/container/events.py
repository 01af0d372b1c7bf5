"""The node's event stream (`docker events`), with an in-memory history of the latest events.

Container events have Docker's names: create, start, oom, die, kill, stop, pause, unpause, update, destroy, exec_start,
exec_die, attach, detach, rename, resize, `health_status: healthy` and `health_status: unhealthy`. Volume, image and
network events go only to subscribers that ask for all kinds. What happened while no daemon ran is emitted when the next
one detects it. A slow subscriber is disconnected with an error; to follow container state without gaps, use
`inventory.py`.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Mapping
from typing import NamedTuple

from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.common.clock import Clock
from pyswarm.common.values.container_name import shown_name
from pyswarm.proto.errors import InvalidArgument, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

HISTORY_SIZE = 1024
MAX_QUEUED_EVENTS = 1024
KINDS = ("", "image", "volume", "network", "builder", "daemon")
"""The kinds of object that an event can be about; "" is a container."""


class _Event(NamedTuple):
    """A recorded event. Most events have no subscriber, so the protobuf message is built only on delivery."""

    action: str
    actor: ContainerRecord | str
    """A container's record, or the ID of any other object."""
    at: float
    attributes: Mapping[str, object]
    """Attributes of the event itself, without those of the container."""
    kind: str = ""

    def to_message(self) -> pb.ContainerEvent:
        actor, merged = self.actor, self.attributes
        if isinstance(actor, ContainerRecord):
            name = shown_name(actor.id, actor.config)
            merged = {**actor.labels, "image": actor.config.image, "name": name, **merged}
            actor = actor.id
        attributes = {name: str(value) for name, value in merged.items()}
        return pb.ContainerEvent(action=self.action, id=actor, at=self.at, attributes=attributes, kind=self.kind)


class Events:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._history: deque[_Event] = deque(maxlen=HISTORY_SIZE)
        self._listeners: dict[asyncio.Queue[_Event], bool] = {}
        """For each subscriber's queue, whether it wants all kinds."""

    def emit(self, action: str, record: ContainerRecord, **attributes: object) -> float:
        """Emit a container event with the event's own `attributes`. Return its timestamp."""
        now = self._clock.now()
        self._publish(_Event(action, record, now, attributes))
        return now

    def emit_for(self, kind: str, action: str, actor: ContainerRecord | str, attributes: Mapping[str, object]) -> None:
        """Emit an event about an object of one of the `KINDS`. Raises InvalidArgument."""
        if kind not in KINDS or not action:
            raise InvalidArgument(
                f"invalid event {action!r} of kind {kind!r}",
                remedy=f"Give an action and, optionally, one of the kinds {', '.join(KINDS[1:])}.",
            )
        self._publish(_Event(action, actor, self._clock.now(), attributes, kind))

    def emit_volume_events(self, action: str, record: ContainerRecord) -> None:
        """Emit a mount or unmount event for each volume of a container."""
        for entry in record.mounts:
            if entry.mount.type == types.VOLUME:
                attributes = {"driver": entry.driver, "container": record.id}
                if action == "mount":
                    writable = "false" if entry.mount.read_only else "true"
                    attributes |= {"destination": entry.mount.target, "read/write": writable, "propagation": ""}
                self.emit_for("volume", action, entry.mount.source, attributes)

    def _publish(self, event: _Event) -> None:
        self._history.append(event)
        for queue, all_kinds in list(self._listeners.items()):
            try:
                if all_kinds or not event.kind:
                    queue.put_nowait(event)
            except asyncio.QueueFull:
                del self._listeners[queue]

    async def listen(self, since: float, until: float, *, all_kinds: bool = False) -> AsyncIterator[pb.ContainerEvent]:
        """Yield past events from `since` on (0: none), then live events up to the time `until` (0: forever).

        Raises Unavailable if the subscriber falls too far behind.
        """
        queue: asyncio.Queue[_Event] = asyncio.Queue(MAX_QUEUED_EVENTS)
        past = [event for event in self._history if since and since <= event.at and not 0 < until <= event.at]
        self._listeners[queue] = all_kinds
        loop = asyncio.get_running_loop()
        ends_at = loop.time() + until - self._clock.now() if until else None
        try:
            for event in past:
                if all_kinds or not event.kind:
                    yield event.to_message()
            while queue in self._listeners or not queue.empty():
                try:
                    async with asyncio.timeout_at(ends_at):
                        event = await queue.get()
                except TimeoutError:
                    return
                yield event.to_message()
            raise Unavailable("the client is reading events too slowly", remedy="Reconnect with --since.")
        finally:
            self._listeners.pop(queue, None)
