"""Serialize the operations on each container, and shield them from cancellation.

An operation runs to completion even if its caller disconnects, because a partial one would leak resources.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any, NoReturn, TypeVar

from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.common.values.container_name import TASK_LABEL
from pyswarm.proto.v1 import runtime_pb2 as pb

T = TypeVar("T")

OnDelay = Callable[[ContainerRecord], object]
"""Is told which container has to wait."""


class ContainerLocks:
    """Per-container locks. Shielded operations run in `tasks`."""

    def __init__(self, inventory: Inventory, tasks: asyncio.TaskGroup) -> None:
        self._inventory = inventory
        self._tasks = tasks
        self._operations: set[asyncio.Task[Any]] = set()
        self._frozen_volumes: dict[asyncio.Event, tuple[frozenset[str], OnDelay]] = {}
        """The names of frozen volumes and their `on_delay`, keyed by the event that is set when their freeze ends."""
        self.standalone_writes: dict[str, bool] = {}
        """For the volumes that a caller has entered: whether a standalone container was started to write them since."""

    @asynccontextmanager
    async def locked(self, container_id: str) -> AsyncIterator[Entry]:
        """Hold a container's lock. Not shielded: use it only for work that is safe to cancel."""
        entry = self._inventory.entry(container_id)
        async with entry.lock:
            self._inventory.check_present(entry)
            yield entry

    @contextmanager
    def delaying_writers(
        self, volume_names: frozenset[str], *, on_delay: OnDelay = lambda _record: None
    ) -> Iterator[None]:
        """Within this context, delay the start of any container that would write to these volumes."""
        thawed = asyncio.Event()
        self._frozen_volumes[thawed] = volume_names, on_delay
        try:
            yield
        finally:
            del self._frozen_volumes[thawed]
            thawed.set()

    async def wait_for_thaw(self, entry: Entry) -> None:
        """Return once no freeze delays the container's start."""
        while (thawed := self._freeze_delaying(entry)) is not None:
            _, on_delay = self._frozen_volumes[thawed]
            on_delay(entry.record)
            await thawed.wait()

    @asynccontextmanager
    async def locked_for_start(self, entry: Entry) -> AsyncIterator[None]:
        """Hold a container's lock once no freeze delays its start. It can be removed while it waits."""
        while True:
            await self.wait_for_thaw(entry)
            async with entry.lock:
                if self._freeze_delaying(entry) is None:
                    self._note_standalone_writes(entry.record)
                    yield
                    return

    def _note_standalone_writes(self, record: ContainerRecord) -> None:
        if self.standalone_writes and TASK_LABEL not in record.config.labels:
            self.standalone_writes.update({name: True for name in self.standalone_writes if record.writes_to([name])})

    def _freeze_delaying(self, entry: Entry) -> asyncio.Event | None:
        for thawed, (volume_names, _) in self._frozen_volumes.items():
            if not entry.record.is_alive and entry.record.writes_to(volume_names):
                return thawed
        return None

    def record(self, container_id: str) -> ContainerRecord:
        """Return a container's current record without taking its lock. Raises NotFound."""
        return self._inventory.record(container_id)

    async def run_locked(self, container_id: str, change: Callable[[Entry], Awaitable[None]]) -> pb.Container:
        """Run `change` shielded and under the container's lock; return the container's resulting state."""

        async def run_with_lock() -> pb.Container:
            async with self.locked(container_id) as entry:
                await change(entry)
                return entry.record.to_message()

        return await self.run_shielded(run_with_lock())

    async def run_shielded(self, operation: Coroutine[Any, Any, T]) -> T:
        """Run an operation to completion even if the caller is cancelled."""

        result: asyncio.Future[Callable[[], T]] = asyncio.get_running_loop().create_future()

        async def run() -> None:
            outcome: Callable[[], T]
            try:
                outcome = partial(_return, await operation)
            except Exception as error:  # noqa: BLE001 - handed to the caller, if there still is one
                outcome = partial(_raise, error)
            if not result.done():
                result.set_result(outcome)

        def on_done(task: asyncio.Task[None]) -> None:
            self._operations.discard(task)
            if not result.done():
                result.cancel()  # the daemon is stopping

        # Not `wait_shielded`, which would cost the caller one more loop iteration.
        task = self._tasks.create_task(run())
        self._operations.add(task)
        task.add_done_callback(on_done)
        return (await result)()

    def close(self) -> None:
        """Cancel the operations in progress; the next daemon cleans up."""
        for operation in self._operations:
            operation.cancel()


def _return(result: T) -> T:
    return result


def _raise(error: Exception) -> NoReturn:
    raise error
