"""The inventory of this node's containers: the only owner of their records, which also publishes every change.

`lifecycle.py` decides what a state change means. Persistent state is in `state_directory.py`.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterable, Iterator

from pyswarm.agent_runtime.container.changes import HasExited, ResetForRestart, StateChange, Unpaused
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.events import Events
from pyswarm.agent_runtime.container.lifecycle import Action, Request, Transition, action_for, apply_change
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.common.clock import Clock
from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb


class Inventory:
    def __init__(self, clock: Clock) -> None:
        self._entries: dict[str, Entry] = {}
        self._watchers = Watchers()
        self.events = Events(clock)
        self._clock = clock
        self.image_used_at: dict[str, float] = {}
        """When each image was last pulled or used for a container, by its ID. Garbage collection prunes this."""
        self.seed_layers: dict[str, tuple[str, ...]] = {}
        """The layers that are being copied into new volumes, by volume name."""

    def __iter__(self) -> Iterator[Entry]:
        return iter(self._entries.values())

    def __len__(self) -> int:
        return len(self._entries)

    def record_image_use(self, image_id: str) -> None:
        self.image_used_at[image_id] = self._clock.now()

    def find(self, container_id: str) -> Entry | None:
        return self._entries.get(container_id)

    def entry(self, container_id: str) -> Entry:
        """Raises NotFound."""
        entry = self._entries.get(container_id)
        if entry is None:
            raise not_found(container_id)
        return entry

    def record(self, container_id: str) -> ContainerRecord:
        """Raises NotFound."""
        return self.entry(container_id).record

    def check_present(self, entry: Entry) -> None:
        """Raise NotFound if this container has been removed, even if another one has its ID by now."""
        if self._entries.get(entry.record.id) is not entry:
            raise not_found(entry.record.id)

    # Changes

    def adopt(self, entry: Entry) -> None:
        """Add a container of a previous daemon."""
        self._entries[entry.record.id] = entry

    def add(self, entry: Entry) -> None:
        self._entries[entry.record.id] = entry
        self._watchers.publish(entry.record)
        self.events.emit("create", entry.record)

    def apply(self, entry: Entry, change: StateChange) -> Action:
        """Apply a state change to a container, notify watchers and event subscribers, and return the action to take."""
        record, transition = apply_change(entry.record, change)
        entry.record = record
        if type(change) is Unpaused:
            entry.unpause_count += 1
        if isinstance(transition, Transition):
            # An exit is published once its outcome is complete, and a new run once it has started or failed to.
            if type(change) not in (HasExited, ResetForRestart):
                self._watchers.publish(record)
            if transition.event == "start":
                self.events.emit_volume_events("mount", record)
            if transition.event:
                self.events.emit(transition.event, record, **change.attributes)
            if transition.event == "die" and record.process is not None:
                self.events.emit_volume_events("unmount", record)
        return transition.action

    def drop(self, entry: Entry) -> None:
        del self._entries[entry.record.id]
        self._watchers.publish(entry.record, removed=True)
        self.events.emit("destroy", entry.record)

    # Queries

    def all(self) -> list[pb.Container]:
        return [entry.record.to_message() for entry in self]

    def list_response(self) -> pb.ListContainersResponse:
        """Return the same data as `all` in a single message, which is five times faster."""
        response = pb.ListContainersResponse()
        for entry in self:
            response.containers.add().MergeFromString(entry.serialized)
        return response

    def watch(self) -> AsyncIterator[pb.Container]:
        """Yield every container, then each one that changes, without a gap."""
        return self._watchers.subscribe(self.all)

    def running(self) -> list[ContainerRecord]:
        return [entry.record for entry in self if entry.record.is_alive]

    def open_for_exec(self, container_id: str) -> tuple[ContainerRecord, int]:
        """Return a running container's record and a pidfd of its main process. The caller must close the pidfd."""
        entry = self.entry(container_id)
        action_for(entry.record, Request.JOIN)
        assert entry.pidfd is not None, "a running container has a pidfd"
        return entry.record, os.dup(entry.pidfd)

    def uses_image(self, image_id: str) -> bool:
        return any(image_id in entry.record.created.image_ids for entry in self)

    def layers(self) -> set[str]:
        """Return the image layers that containers use."""
        containers = [entry.record.created for entry in self]
        stacks = [created.layers for created in containers]
        stacks += [image.layers for created in containers for image in created.mounted_images.values()]
        return {layer for stack in (*stacks, *self.seed_layers.values()) for layer in stack}


def not_found(container_id: str) -> NotFound:
    return NotFound(f"no such container: {container_id}", remedy="List the containers to check the name or ID.")


class Watchers:
    """Watch streams of container state: the current state of all containers, then every change.

    A subscriber's queue holds at most one message per container. A slow subscriber misses intermediate states but never
    the latest, and memory stays bounded.
    """

    def __init__(self) -> None:
        self._subscriptions: set[_Subscription] = set()

    def publish(self, record: ContainerRecord, *, removed: bool = False) -> None:
        if self._subscriptions:
            container = record.to_message(removed=removed)
            for subscription in self._subscriptions:
                subscription.put(container)

    async def subscribe(self, current: Callable[[], Iterable[pb.Container]]) -> AsyncIterator[pb.Container]:
        """Yield what `current` returns, then every later change, without a gap."""
        subscription = _Subscription()
        for container in current():
            subscription.put(container)
        self._subscriptions.add(subscription)
        try:
            while True:
                await subscription.changed.wait()
                for container in subscription.take():
                    yield container
        finally:
            self._subscriptions.discard(subscription)


class _Subscription:
    def __init__(self) -> None:
        self.changed = asyncio.Event()
        self._latest: dict[str, pb.Container] = {}

    def put(self, container: pb.Container) -> None:
        self._latest.pop(container.id, None)  # keeps the containers ordered by their latest change
        self._latest[container.id] = container
        self.changed.set()

    def take(self) -> list[pb.Container]:
        containers = list(self._latest.values())
        self._latest.clear()
        self.changed.clear()
        return containers
