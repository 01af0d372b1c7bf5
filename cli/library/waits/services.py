"""Watch services and report their progress until each has converged or failed, as decided by `evaluate`.

Every commit that touches a followed service wakes the loop. Missed or duplicate events are harmless, because the loop
reads the whole state each time. A lost connection is reopened, with backoff, until a deadline.
"""

import asyncio
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import suppress

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.progress import Progress, ShowServices
from pyswarm.cli.library.waits.routes import wait_for_routes
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.retry import RECONNECT, Retries
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.rules.convergence.deadline import Clocks, evaluate_together
from pyswarm.common.rules.convergence.model import Convergence, Goal, Observation, ServiceProgress, Timers
from pyswarm.common.rules.convergence.verdict import goal_before_request, is_unchanged
from pyswarm.common.rules.node_names import node_references
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError, Unavailable
from pyswarm.proto.model.objects import DOCKER_RUNTIME, Task
from pyswarm.proto.model.states import NodeState

READ_INTERVAL_SECONDS = 0.1
"""Minimum time between two reads, so that a burst of commits does not become a burst of reads."""


async def prepare_goal(client: ControlClient, service_id: str, name: str, *, is_rollback: bool = False) -> Goal:
    """Return a goal for a request that is about to be made, so that earlier failures and updates are ignored."""
    row = (await client.services([service_id]))[0]
    task_list = await client.tasks(service_ids=[service_id])
    return replace(goal_before_request(row.service, task_list.tasks), name=name, is_rollback=is_rollback)


async def wait_for_goals(
    client: ControlClient, goals: Sequence[Goal], progress: Progress, *, stack: str = "", routed: Collection[str] = ()
) -> None:
    """Wait for the services, and then for the routes of the `routed` ones. Raises like `follow`."""
    notices.warn_each(await follow(client, goals, progress.services(), stack=stack))
    if routed:
        await wait_for_routes(client, routed, progress)


async def follow(client: ControlClient, goals: Sequence[Goal], show: ShowServices, *, stack: str = "") -> list[str]:
    """Wait until every goal is reached, and return the warnings about the services.

    Raises FailedPrecondition with the reason of the first goal that cannot be reached. `stack` narrows the watch
    when there are several goals.
    """
    follower = _Follower(client, goals, show, stack)
    while True:
        try:
            await follower.run()
            return follower.warnings
        except Unavailable as error:
            await follower.pause_after(error)


class _Follower:
    def __init__(self, client: ControlClient, goals: Sequence[Goal], show: ShowServices, stack: str) -> None:
        self._client = client
        self._goals = goals
        self._show = show
        self._stack = stack
        self._stopwatches: dict[str, tuple[Timers, Clocks | None]] = {}
        self._retry = Retries(RECONNECT)
        self.warnings: list[str] = []

    async def run(self) -> None:
        """Follow over one connection. Raises Unavailable when it is lost."""
        changes = _Changes(self._watch())
        failure: SwarmError | None = None
        async with asyncio.TaskGroup() as group:
            pump = group.create_task(changes.pump())
            try:
                await self._until_all_converged(changes)
            except SwarmError as error:
                failure = error  # raised after the task group, which would wrap it in an ExceptionGroup
            finally:
                pump.cancel()
        if failure is not None:
            raise failure

    async def _until_all_converged(self, changes: "_Changes") -> None:
        recheck_at: float | None = None
        while True:
            await changes.wait_until(recheck_at)
            progresses, recheck_at = await self._check()
            self._show(progresses)
            _raise_first_failure(progresses)
            if all(progress.outcome is Convergence.CONVERGED for progress in progresses):
                self.warnings = [progress.warning for progress in progresses if progress.warning]
                return
            await asyncio.sleep(READ_INTERVAL_SECONDS)

    async def pause_after(self, error: Unavailable) -> None:
        """Wait before reconnecting. Raises Unavailable if the managers have been unreachable for too long."""
        failure = Unavailable(
            f"failed to follow the service's progress: {error.message}",
            remedy=(
                "The operation continues in the background. Check it with `pyswarm service ps` once a manager responds."
            ),
        )
        await self._retry.wait_or_raise(failure)

    def _watch(self) -> AsyncIterator[object]:
        id = self._goals[0].service_id if len(self._goals) == 1 else ""
        return self._client.watch(kinds=["service", "task"], service_id=id, stack="" if id else self._stack)

    async def _check(self) -> tuple[list[ServiceProgress], float | None]:
        """Read and evaluate the goals' services and tasks. Also return the latest time for the next check."""
        observations = await self._observe()
        self._retry.reset()
        now = SYSTEM_CLOCK.monotonic()
        changed_nothing = all(is_unchanged(goal, observations[goal.service_id]) for goal in self._goals)
        goals = [replace(goal, changed_nothing=changed_nothing) for goal in self._goals]
        verdicts, self._stopwatches = evaluate_together(goals, observations, self._stopwatches, now)
        recheck_times = [verdict.recheck_at for verdict in verdicts if verdict.recheck_at is not None]
        return [verdict.progress for verdict in verdicts], min(recheck_times, default=None)

    async def _observe(self) -> dict[str, Observation]:
        """Return the current state of each goal's service, by service id."""
        if self._stack:
            rows = await self._client.services(stack=self._stack)
        else:
            rows = [row for goal in self._goals for row in await _service_or_none(self._client, goal.service_id)]
        ids = [row.service.id for row in rows]
        task_list = await self._client.tasks(service_ids=ids) if ids else TaskList((), {}, {}, {})
        observations = observations_of(rows, task_list)
        return {goal.service_id: observations.get(goal.service_id, Observation(None)) for goal in self._goals}


class _Changes:
    """Reduces a stream of commits to one flag: something changed since the last check."""

    def __init__(self, stream: AsyncIterator[object]) -> None:
        self._stream = stream
        self._changed = asyncio.Event()
        self._error: SwarmError | None = None

    async def pump(self) -> None:
        """Read the stream to its end; `wait_until` raises the error that ended it."""
        try:
            async for _ in self._stream:
                self._changed.set()
            self._error = Unavailable("the manager stopped sending progress updates")
        except SwarmError as error:
            self._error = error
        self._changed.set()

    async def wait_until(self, deadline: float | None) -> None:
        """Return at the next change, or at `deadline` (monotonic seconds). Raises the error that ended the stream."""
        delay = None if deadline is None else max(0.0, deadline - SYSTEM_CLOCK.monotonic())
        with suppress(TimeoutError):
            async with time_limit(delay):
                await self._changed.wait()
        self._changed.clear()
        if self._error is not None:
            raise self._error


def observations_of(rows: Sequence[ServiceRow], task_list: TaskList) -> dict[str, Observation]:
    """Return the state of each service, by service id."""
    tasks: dict[str, list[Task]] = {}
    for task in task_list.tasks:
        tasks.setdefault(task.service_id, []).append(task)
    nodes = task_list.nodes.values()
    hostnames = node_references(nodes)
    lost = frozenset(node.id for node in nodes if node.status.state in (NodeState.DOWN, NodeState.DISCONNECTED))
    docker_node_ids = frozenset(node.id for node in nodes if node.description.runtime == DOCKER_RUNTIME)
    return {
        row.service.id: Observation(
            row.service,
            row.desired,
            tuple(tasks.get(row.service.id, ())),
            hostnames,
            lost,
            row.health,
            row.assessed_at,
            docker_node_ids,
        )
        for row in rows
    }


async def _service_or_none(client: ControlClient, service_id: str) -> list[ServiceRow]:
    try:
        return await client.services([service_id])
    except NotFound:
        return []


def _raise_first_failure(progresses: Sequence[ServiceProgress]) -> None:
    for progress in progresses:
        if progress.outcome is Convergence.FAILED:
            raise FailedPrecondition(progress.note, remedy=progress.remedy)
