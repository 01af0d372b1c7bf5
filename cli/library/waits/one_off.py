"""Follow a one-off job: wait for its task, attach to it, and remove it. Each interface has its own `attach`."""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.relay import StreamBroken, sending
from pyswarm.cli.library.projects.running.one_off import JobOptions
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb

BLOCKED_SECONDS_MAX: Final = 20.0
"""How long the job may wait for something that does not look as if it will end by itself."""

_POLL_SECONDS: Final = 0.1
_PROGRESS_SECONDS: Final = 2.0
_END_SECONDS_MAX: Final = 10.0
_UNEXPLAINED_CODES: Final = (0, 137, 143)
"""The exit codes of a command that the cluster may have stopped."""


class OneOffRun(ABC):
    def __init__(self, client: ControlClient, options: JobOptions, *, quiet: bool) -> None:
        self._client = client
        self._options = options
        self._name = options.name
        self._quiet = quiet
        self._has_started = False

    async def follow(self, service_id: str) -> int:
        """Return the command's exit status, or 0 once a detached one has started. Raises SwarmError."""
        one_off, is_kept = self._options.one_off, False
        try:
            task = await self._started_task(service_id)
            if not one_off.is_attached:
                is_kept = True
                return 0
            code = await self._attach(task)
            is_kept = not one_off.auto_remove
            return await self._explained(service_id, code)
        except StreamBroken as error:
            is_kept = True
            remedy = f"It is stopped in a minute, unless you run `pyswarm service attach {self._name}`."
            error.remedy = f"{remedy} `pyswarm service ps {self._name}` shows how it ends."
            raise
        finally:
            if not is_kept:
                await self._remove(service_id)

    async def _started_task(self, service_id: str) -> Task:
        """Wait until the task awaits its client or, without one, has started."""
        wanted = TaskState.STARTING if self._options.one_off.is_attached else TaskState.RUNNING
        blocked_since, shown_at, shown = math.inf, SYSTEM_CLOCK.monotonic(), ""
        while True:
            task, now = await self._task(service_id), SYSTEM_CLOCK.monotonic()
            has_exited = task.state is TaskState.COMPLETE or (
                task.status.container_status and task.status.container_status.pid
            )
            if wanted <= task.state <= TaskState.RUNNING or (has_exited and wanted is TaskState.RUNNING):
                return task
            if task.state.is_terminal or not task.is_wanted:
                raise self._start_error(task)
            is_blocked = await self._is_held_for_good(service_id) if task.state is TaskState.NEW else task.status.err
            blocked_since = min(blocked_since, now) if is_blocked else math.inf
            if now - blocked_since > BLOCKED_SECONDS_MAX:
                raise self._start_error(task)
            text = task.status.err or task.status.message
            if not self._quiet and text != shown and now - shown_at > _PROGRESS_SECONDS:
                notices.note(f"{self._name}: {text}")
                shown_at, shown = now, text
            await asyncio.sleep(_POLL_SECONDS)

    async def _task(self, service_id: str) -> Task:
        """Before the orchestrator has created the task, return one that is pending."""
        tasks = (await self._client.tasks(service_ids=[service_id])).tasks
        return tasks[0] if tasks else Task("", desired_state=TaskState.COMPLETE)

    async def _is_held_for_good(self, service_id: str) -> bool:
        service = await self._client.service(service_id)
        if service.hold is None or service.hold.remedy:
            return service.hold is not None
        names = {dependency.service for dependency in service.spec.depends_on}
        rows = await self._client.services(stack=service.stack)
        return any(row.health.is_problem for row in rows if row.spec.name in names and row.health is not None)

    async def _attach(self, task: Task) -> int:
        async with sending(self._watch_start(task.service_id)):
            return await self.attach(task)

    @abstractmethod
    async def attach(self, task: Task) -> int:
        """Exchange input and output with the task, and return its exit status. Read through `noting_start`."""

    async def noting_start(self, outputs: AsyncIterator[pb.ExecOutput]) -> AsyncIterator[pb.ExecOutput]:
        async for output in outputs:
            self._has_started |= not output.HasField("attached")
            yield output

    async def _watch_start(self, service_id: str) -> None:
        """The stream stays silent if the task fails before its main container starts, as when a port is taken."""
        task = None
        while not self._has_started:
            if task is not None and task.state.is_terminal:
                raise self._start_error(task)
            task = await self._task(service_id)
            await asyncio.sleep(_PROGRESS_SECONDS)

    async def _explained(self, service_id: str, code: int) -> int:
        """Wait until the managers have recorded the end, and with it the node of any new volume."""
        with suppress(TimeoutError, SwarmError):  # the command has run, so its status must not be replaced
            async with time_limit(_END_SECONDS_MAX):
                while not (await self._client.service(service_id)).job_status.ended_at:  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_SECONDS)
            if code in _UNEXPLAINED_CODES and (task := await self._task(service_id)).state is not TaskState.COMPLETE:
                notices.note(f"{self._name} has failed: {task.status.err or task.stop_why}")
                return code or 1
        return code

    async def _remove(self, service_id: str) -> None:
        try:
            with suppress(NotFound):
                await self._client.remove_service(service_id)
        except SwarmError as error:
            notices.warn(f"failed to remove {self._name}, which the managers do later: {error.message}")

    def _start_error(self, task: Task) -> FailedPrecondition:
        cause = task.status.err or task.stop_why or task.status.message
        remedy = "Correct the cause, and run the command again."
        if task.state is TaskState.NEW:
            remedy = "`pyswarm compose ps` shows the services' states. `pyswarm compose run --no-deps` ignores them."
        return FailedPrecondition(f"{self._name} did not start: {cause}", remedy=remedy)
