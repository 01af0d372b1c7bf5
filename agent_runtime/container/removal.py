"""Erase the files of removed containers and volumes in the background.

Removing a container is one rename. Freeing its fifteen inodes takes about thirty system calls and waits for the file
system's journal. The next daemon erases whatever is left when this one stops.
"""

import asyncio
import os
from collections.abc import Iterable

from pyswarm.agent_runtime.kernel.trees import remove_tree
from pyswarm.common.log import get_logger

log = get_logger(__name__)

MAX_PENDING = 256
"""Above this many pending directories, callers have to wait, so that the disk cannot fill up."""

_DELAY_SECONDS = 0.003
"""Lets the removal's response be sent first: erasing would compete with it for the GIL and the CPU."""


class BackgroundEraser:
    """`tasks` owns the work. Use it inside the event loop."""

    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self._pending: list[str] = []
        self._work: asyncio.Task[None] | None = None

    async def add(self, discarded: str) -> None:
        """Queue a directory to be erased, waiting if the queue is long."""
        self.begin([discarded])
        if self._work is not None and len(self._pending) > MAX_PENDING:
            await asyncio.shield(self._work)

    def begin(self, discarded: Iterable[str]) -> None:
        """Queue directories to be erased."""
        self._pending += discarded
        if self._pending and (self._work is None or self._work.done()):
            self._work = self._tasks.create_task(self._erase_all())

    async def _erase_all(self) -> None:
        while self._pending:
            await asyncio.sleep(_DELAY_SECONDS)
            batch, self._pending = self._pending, []
            await asyncio.to_thread(_erase, batch)


def _erase(batch: list[str]) -> None:
    for discarded in batch:
        try:
            # A directory is freed when its last reference goes. If that is rmdir's, the kernel still holds the parent's
            # lock, and the event loop could not create or remove a container while the disk discards the block.
            directory = os.open(discarded, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
            try:
                remove_tree(discarded)
            finally:
                os.close(directory)
        except OSError as error:
            log.error(
                "failed to delete a removed container's directory; retrying when the runtime restarts",
                path=discarded,
                error=error,
            )
