"""Read one container's log for a subscriber. Following waits for a new container or a restarting runtime."""

import asyncio
from collections.abc import AsyncIterator

from pyswarm.common.rules.tasks.log_deduplication import LogDeduplicator
from pyswarm.proto.errors import NotFound, SwarmError, Unavailable
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.worker.runtime.port import RuntimePort

RETRY_SECONDS = 1.0


class ContainerWaiter:
    """Waits for containers to exist. All waiters share one watch, which is open only while there are any."""

    def __init__(self, runtime: RuntimePort) -> None:
        self._runtime = runtime
        self._awaited: dict[str, set[asyncio.Event]] = {}
        self._has_waiters = asyncio.Event()

    async def wait(self, container_id: str) -> None:
        """Wait until a container exists. It may already be removed again on return."""
        event, waiters = asyncio.Event(), self._awaited.setdefault(container_id, set())
        waiters.add(event)
        self._has_waiters.set()
        try:
            await event.wait()
        finally:
            waiters.discard(event)
            if not waiters and self._awaited.get(container_id) is waiters:
                del self._awaited[container_id]

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await self._has_waiters.wait()
            try:
                async for container in self._runtime.watch():
                    if not container.removed:
                        for event in self._awaited.pop(container.id, ()):
                            event.set()
                    if not self._awaited:
                        self._has_waiters.clear()
                        break
            except SwarmError:  # the runtime is being restarted
                await asyncio.sleep(RETRY_SECONDS)


async def read_log(
    runtime: RuntimePort, waiter: ContainerWaiter, task_id: str, options: pb.LogOptions, *, container_id: str = ""
) -> AsyncIterator[pb.LogMessage]:
    """Yield the output of a task's container, in batches and without duplicates. An error ends it with a note.

    A container that was pruned or never created has no lines. That is no error, or the logs of its service would be
    incomplete for as long as the task stays in the history.
    """
    deduplicator, tail, since = LogDeduplicator(), options.tail, options.since
    while True:
        try:
            async for record in runtime.logs(
                container_id or task_id, follow=options.follow, tail=tail, since=since, until=options.until
            ):
                message = pb.LogMessage(task_id=task_id, pieces=record.pieces, details=record.details)
                unsent = deduplicator.filter_new(message) if options.follow else message
                if unsent is not None:
                    yield unsent
            return
        except NotFound:
            was_removed = bool(deduplicator.latest or container_id)
            if was_removed or not options.follow:
                return
            await waiter.wait(task_id)
        except SwarmError as error:
            if not options.follow or not isinstance(error, Unavailable):
                yield pb.LogMessage(task_id=task_id, note=f"logs of task {task_id}: {error.message}. {error.remedy}")
                return
            await asyncio.sleep(RETRY_SECONDS)
        if deduplicator.latest:
            deduplicator.restart()
            tail, since = -1, deduplicator.since(task_id)
