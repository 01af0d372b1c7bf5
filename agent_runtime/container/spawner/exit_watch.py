"""Get the exit status of orphaned processes: containers that have outlived their spawner.

On Linux 6.15 and later, a pidfd that was opened while the process was alive provides its exit status once it has been
reaped. On older kernels, the process connector reports it to those listening at the time.
"""

import asyncio
import os
import select
from collections.abc import Callable

from pyswarm.agent_runtime.kernel.exit_events import ExitEvents
from pyswarm.agent_runtime.kernel.process import exit_status_of, pid_of, supports_pidfd_exit_status
from pyswarm.common.log import get_logger

log = get_logger(__name__)

ExitCallback = Callable[[int | None], None]
"""Called once with the wait status, or None if it is unknown."""

EVENT_SECONDS = 0.5
"""How long to wait for the connector after a process has exited; it reports slightly later than the pidfd."""


class ExitWatch:
    """Watches pidfds with edge-triggered epoll: one event comes when the process exits, another when it is reaped.

    A level-triggered reader would spin between the two.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._poll = select.epoll()
        self._watched: dict[int, ExitCallback] = {}
        self._loop.add_reader(self._poll.fileno(), self._on_events)
        self._events: ExitEvents | None = None
        self._pids: dict[int, int] = {}
        """Maps the PIDs that the connector is expected to report to their pidfds."""
        self._statuses: dict[int, int] = {}

    def watch(self, pidfd: int, callback: ExitCallback) -> None:
        """Call `callback` when the process has exited. The watch duplicates the descriptor."""
        duplicate = os.dup(pidfd)
        self._watched[duplicate] = callback
        if not supports_pidfd_exit_status():
            self._listen(duplicate)
        self._poll.register(duplicate, select.EPOLLIN | select.EPOLLET)

    def _listen(self, descriptor: int) -> None:
        if self._events is None:
            try:
                self._events = ExitEvents()
            except OSError as error:
                log.warning(
                    "cannot watch process exits; exit codes of orphaned containers will be unknown", error=error
                )
                return
            self._loop.add_reader(self._events.fileno(), self._on_exit_events)
        self._pids[pid_of(descriptor)] = descriptor

    def _on_exit_events(self) -> None:
        assert self._events is not None
        for pid, status in self._events.read():
            if pid in self._pids:
                self._statuses[self._pids.pop(pid)] = status

    def _on_events(self) -> None:
        for descriptor, _ in self._poll.poll(0):
            status = None
            if supports_pidfd_exit_status():
                try:
                    status = exit_status_of(descriptor)
                except OSError:
                    pass  # the kernel lacks the call despite its version: the status stays unknown
                else:
                    if status is None:
                        continue  # a zombie: the next edge comes when it is reaped
            self._poll.unregister(descriptor)
            if self._events is None:
                self._end(descriptor, status)
            else:
                self._loop.call_later(EVENT_SECONDS, self._end, descriptor, None)

    def _end(self, descriptor: int, status: int | None) -> None:
        if (callback := self._watched.pop(descriptor, None)) is not None:
            os.close(descriptor)
            callback(self._statuses.pop(descriptor, status))

    def close(self) -> None:
        self._loop.remove_reader(self._poll.fileno())
        if self._events is not None:
            self._loop.remove_reader(self._events.fileno())
            self._events.close()
        for descriptor in self._watched:
            os.close(descriptor)
        self._watched.clear()
        self._poll.close()
