"""Wait for a newly started program to listen before it is added to load balancing, and report what it listens on.

Without a health check nothing signals readiness, and early clients would be refused. Whether the reported listeners are
the right ones is decided in `rules/tasks/served_ports.py`. A task without a target port is watched only until it
listens on any port, which shows that the program is a server and has started.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection

from pyswarm.common.rules.tasks.served_ports import describe_unserved, fixed_ports, published_tcp_ports
from pyswarm.proto.model.objects import Listeners
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.agent.tasks.container import TaskContainer
from pyswarm.worker.agent.tasks.network_request import has_target_ports, is_on_host_network
from pyswarm.worker.agent.tasks.record import TaskRecord
from pyswarm.worker.network.port import NetworkPort

WAIT_SECONDS_MAX = 3.0
"""After this, the task gets connections anyway, since it may never listen. Slower programs need a health check."""

WATCH_SECONDS_MIN = 2.0
WATCH_SECONDS_MAX = 30.0
"""Bounds of the polling interval for a task that serves all its ports. The interval grows while nothing changes."""

UNSERVED_WATCH_SECONDS_MIN = 0.05
UNSERVED_WATCH_SECONDS_MAX = 10.0
"""The same bounds for a task that does not serve all its ports."""

FIRST_LISTENER_PAUSE_SECONDS_MIN = 0.2
"""A task without target ports is watched at intervals that grow from this to `WATCH_SECONDS_MAX`."""

_POLL_FIRST_SECONDS = 0.002
_POLL_MAX_SECONDS = 0.1
_POLL_GROWTH = 1.1
"""A program is noticed at most about a tenth of its start-up time late. Doubling would delay it by up to 100 ms."""


async def until_listening(is_listening: Callable[[], Awaitable[bool]], *, should_wait: Callable[[], bool]) -> None:
    """Poll until the program listens, or waiting is pointless."""
    now = asyncio.get_running_loop().time
    deadline, pause = now() + WAIT_SECONDS_MAX, _POLL_FIRST_SECONDS
    while should_wait() and now() < deadline and not await is_listening():
        await asyncio.sleep(pause)
        pause = min(_POLL_GROWTH * pause, _POLL_MAX_SECONDS)


class ListenerWatch:
    """Keeps the listeners in a task's status up to date, and calls `changed` when they have changed.

    With target ports, the first result is reported together with the state RUNNING, so a task that keeps listening
    costs no further write. Without any, the start is not delayed, and a task that never listens costs no write.
    """

    def __init__(
        self, network: NetworkPort, record: TaskRecord, container: TaskContainer, changed: Callable[[], None]
    ) -> None:
        self._network = network
        self._record = record
        self._container = container
        self._changed = changed
        self._watcher: asyncio.Task[None] | None = None
        self._may_begin = not is_on_host_network(record.accepted)

    async def begin(self, group: asyncio.TaskGroup) -> None:
        """Start polling, unless it has already started or ended."""
        if not (self._may_begin and self._container.is_running):
            return
        if has_target_ports(self._record.accepted) or self._record.accepted.task.port_wait is not None:
            self._may_begin = False
            if await self._poll(self._record.status.listeners) is not None:
                self._watcher = group.create_task(self._watch(), name="listeners")
        elif self._record.state is TaskState.RUNNING:
            self._may_begin = False
            if not self._record.accepted.task.job_iteration:
                self._watcher = group.create_task(self._watch_until_listening(), name="listeners")

    def end(self) -> None:
        self._may_begin = False
        if self._watcher is not None:
            self._watcher.cancel()

    def hold_reason(self) -> str:
        """Return why the task must not get connections yet, or ""."""
        wait, listeners = self._record.accepted.task.port_wait, self._record.status.listeners
        if wait is None or not wait.is_held or listeners is None or not (unserved := self._record.unserved_ports):
            return ""
        return f"waiting for it to listen: {describe_unserved(unserved, listeners)}"

    async def _watch(self) -> None:
        now = asyncio.get_running_loop().time
        changed_at = now()
        while True:
            before = self._record.status.listeners
            is_serving = before is not None and self._targets().issubset(before.ports)
            await asyncio.sleep(watch_interval_seconds(now() - changed_at, is_serving=is_serving))
            if await self._poll(before) is not None and self._record.status.listeners is not before:
                changed_at = now()
                self._changed()

    async def _watch_until_listening(self) -> None:
        now = asyncio.get_running_loop().time
        began_at = now()
        while not (reported := self._record.status.listeners or Listeners()).ports:
            await asyncio.sleep(min(max((now() - began_at) / 10, FIRST_LISTENER_PAUSE_SECONDS_MIN), WATCH_SECONDS_MAX))
            if await self._poll(reported) is None:
                return

    async def _poll(self, reported: Listeners | None) -> Listeners | None:
        container = self._container.latest
        if container is None:
            return None
        listeners = await self._network.listeners(self._record.task_id, pid=container.pid)
        # A program that is exiting has closed its ports, which is not worth reporting.
        is_alive = self._container.is_alive and self._record.state <= TaskState.RUNNING
        if listeners is not None and is_alive and listeners_differ(reported, listeners, self._targets()):
            self._record.record_listeners(listeners)
        return listeners

    def _targets(self) -> frozenset[int]:
        accepted = self._record.accepted
        awaited = accepted.task.port_wait.ports if accepted.task.port_wait else ()
        return published_tcp_ports(accepted.ports).union(self._network.routed_ports(accepted.task.service_id), awaited)


def watch_interval_seconds(unchanged_seconds: float, *, is_serving: bool) -> float:
    if is_serving:
        return min(max(unchanged_seconds, WATCH_SECONDS_MIN), WATCH_SECONDS_MAX)
    return min(max(unchanged_seconds / 10, UNSERVED_WATCH_SECONDS_MIN), UNSERVED_WATCH_SECONDS_MAX)


def listeners_differ(reported: Listeners | None, current: Listeners, targets: Collection[int]) -> bool:
    """Whether a change is worth reporting. Short-lived ports, such as FTP's data ports, are not."""
    if reported is None:
        return True
    reachable = set(reported.ports).symmetric_difference(current.ports)
    on_loopback = set(reported.loopback_ports).symmetric_difference(current.loopback_ports)
    if not (targets or reported.ports):
        return bool(reachable or fixed_ports(on_loopback))
    return bool(fixed_ports(reachable)) or not (reachable | on_loopback).isdisjoint(targets)
