"""Track the client of an attached one-off task, which starts only with a client and does not go on without one."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.states import TaskState

ABANDONED_SECONDS: Final = 60.0
"""Long enough for `service attach` after a broken connection, and for most commands to finish."""


class AttachedClient:
    """`changed` is called when a client comes or goes, and when the task has been without one for too long."""

    def __init__(self, changed: Callable[[], None]) -> None:
        self._changed = changed
        self._deadline: asyncio.TimerHandle | None = None
        self._is_abandoned = False
        self.count = 0

    @contextmanager
    def attached(self) -> Iterator[None]:
        self.count += 1
        self._changed()
        try:
            yield
        finally:
            self.count -= 1
            self._changed()

    def update(self, state: TaskState) -> None:
        """Raises FailedPrecondition if the task must be stopped."""
        if self.count or not TaskState.STARTING <= state <= TaskState.RUNNING:
            if self._deadline is not None:
                self._deadline.cancel()
            self._deadline, self._is_abandoned = None, False
        elif self._is_abandoned:
            message = f"its client has been gone for {ABANDONED_SECONDS:g} s"
            raise FailedPrecondition(message, remedy="Use `compose run --detach` for a command that needs no client.")
        elif self._deadline is None:
            self._deadline = asyncio.get_running_loop().call_later(ABANDONED_SECONDS, self._abandon)

    def _abandon(self) -> None:
        self._is_abandoned = True
        self._changed()
