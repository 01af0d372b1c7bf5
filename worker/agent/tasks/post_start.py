"""Run a task's post-start hooks one after the other, once its main container has started.

The journal counts the finished hooks. The runtime runs each hook only once and keeps its result, so an agent that has
restarted meanwhile gets that result when it asks again.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.container import TaskContainer
from pyswarm.worker.agent.tasks.record import TaskRecord
from pyswarm.worker.runtime.port import ExecResult, RuntimePort

HOOK_SECONDS_MAX: Final = 3600.0

_EXIT_NOTICE_SECONDS: Final = 1.0
"""A hook dies with its container, whose exit may be reported a moment later."""


class PostStartHooks:
    """`changed` is called when a hook has ended."""

    def __init__(
        self, runtime: RuntimePort, record: TaskRecord, container: TaskContainer, changed: Callable[[], None]
    ) -> None:
        self._runtime = runtime
        self._record = record
        self._container = container
        self._changed = changed
        self._hooks = record.accepted.spec.container_spec.post_start
        self._call: asyncio.Task[ExecResult | SwarmError] | None = None

    @property
    def pending(self) -> int:
        """The number of the first hook that has not finished, counted from 1; 0 if all have."""
        finished = self._record.accepted.finished_hooks
        return finished + 1 if finished < len(self._hooks) else 0

    def update(self, group: asyncio.TaskGroup) -> None:
        """Take the last hook's result, and start the next. Raises SwarmError if a hook has failed, and OSError."""
        is_starting = self._record.state is TaskState.STARTING and self._record.desired <= TaskState.COMPLETE
        if not (self.pending and is_starting and self._container.is_running):
            return
        if self._call is not None and self._call.done():
            result, self._call = self._call.result(), None
            if isinstance(result, SwarmError):
                raise result
            if result.exit_code or result.timed_out:
                outcome = "timed out" if result.timed_out else f"exited with status {result.exit_code}"
                output = result.output.decode(errors="replace").strip() or "(none)"
                reason = ReasonCode.HOOK_FAILED.of(hook=str(self.pending), outcome=outcome, output=output)
                raise FailedPrecondition(str(reason), remedy="Correct the hook.")
            self._record.record_finished_hook()
        if self._call is None and self.pending:
            self._call = group.create_task(self._run(self.pending), name="post-start-hook")
            self._call.add_done_callback(lambda _: self._changed())

    def end(self) -> None:
        if self._call is not None:
            self._call.cancel()
            self._call = None

    async def _run(self, number: int) -> ExecResult | SwarmError:
        hook = self._hooks[number - 1]
        options = pb.ExecConfig(
            env=hook.env, dir=hook.dir, user=hook.user, privileged=hook.privileged, id=f"post-start-{number}", once=True
        )
        result: ExecResult | SwarmError
        try:
            result = await self._runtime.execute(
                self._container.id, hook.command, timeout_seconds=HOOK_SECONDS_MAX, options=options
            )
        except SwarmError as error:
            result = error
        if isinstance(result, SwarmError) or result.exit_code:
            await self._container.wait_for_end(_EXIT_NOTICE_SECONDS)
        return result
