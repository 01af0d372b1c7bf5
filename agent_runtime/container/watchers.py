"""Watch streams of container state: the current state of all containers, then every change.

A subscriber's queue holds at most one message per container. A slow subscriber misses intermediate states but never the
latest, and memory stays bounded.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable

from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.proto.v1 import runtime_pb2 as pb


class Watchers:
    def __init__(self) -> None:
        self._pending: set[_Subscription] = set()

    def publish(self, record: ContainerRecord, *, removed: bool = False) -> None:
        """Notify subscribers that a container has changed or was removed."""
        if self._pending:
            container = record.to_message(removed=removed)
            for subscription in self._pending:
                subscription.put(container)

    async def subscribe(self, present: Callable[[], Iterable[pb.Container]]) -> AsyncIterator[pb.Container]:
        """Yield what `present` returns, then every later change, without a gap."""
        subscription = _Subscription()
        for container in present():
            subscription.put(container)
        self._pending.add(subscription)
        try:
            while True:
                await subscription.changed.wait()
                for container in subscription.take():
                    yield container
        finally:
            self._pending.discard(subscription)


class _Subscription:
    def __init__(self) -> None:
        self.changed = asyncio.Event()
        self._latest: dict[str, pb.Container] = {}

    def put(self, container: pb.Container) -> None:
        self._latest.pop(container.id, None)  # in the order of the latest change
        self._latest[container.id] = container
        self.changed.set()

    def take(self) -> list[pb.Container]:
        taken = list(self._latest.values())
        self._latest.clear()
        self.changed.clear()
        return taken
