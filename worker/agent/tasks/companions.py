"""Start, watch, restart and stop the init containers and sidecars of one task, as `companion_steps.py` decides."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import NotFound, SwarmError, Unavailable
from pyswarm.proto.model.reasons import Why, as_wait
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.healthcheck.state import HealthState
from pyswarm.worker.agent.tasks.companion_steps import (
    CompanionState,
    exit_description,
    has_started,
    restart_delay_seconds,
)
from pyswarm.worker.agent.tasks.container import GRACE_AFTER_HOOK_SECONDS, TaskContainer
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.health_watch import NO_CHECKS, HealthWatch
from pyswarm.worker.agent.tasks.members import TaskMember, members_of
from pyswarm.worker.agent.tasks.record import TaskRecord
from pyswarm.worker.agent.tasks.resources import Prepared, runtime_wait_reason, with_companion_in_errors

log = get_logger(__name__)

INIT_GRACE_SECONDS_MAX: Final = 2.0
"""The stop grace period is short: an init container serves no requests, and often ignores its stop signal."""

SETTLE_SECONDS: Final = 1.0
"""A sidecar without checks is ready after running this long, so that an immediate crash blocks an update."""

STOP_RETRY_SECONDS: Final = 1.0


class Companions:
    """All companions of a task. `wake` is called when there may be a new step."""

    def __init__(
        self, context: TaskContext, record: TaskRecord, report_wait: Callable[[str], None], wake: Callable[[], None]
    ) -> None:
        self._all = [
            Sidecar(member, context, record, report_wait, wake)
            if member.is_sidecar
            else InitContainer(member, context, record, report_wait)
            for member in members_of(record.accepted)[:-1]
        ]
        self._sidecars = [companion for companion in self._all if isinstance(companion, Sidecar)]
        self.containers: Mapping[str, TaskContainer] = {c.member.id: c.container for c in self._all}

    @property
    def is_any_alive(self) -> bool:
        return any(companion.container.is_alive for companion in self._all)

    def take_prepared(self, prepared: Prepared) -> None:
        for companion in self._all:
            companion.container.observe_response(prepared.containers[companion.member.id])
        for sidecar in self._sidecars:
            sidecar.health.image = prepared.images[sidecar.member.id].image

    async def update(self, group: asyncio.TaskGroup) -> None:
        """Start the checks of sidecars that have started, and the restart delays of those that have exited."""
        for sidecar in self._sidecars:
            await sidecar.update(group)

    def states(self) -> list[CompanionState]:
        return [companion.state() for companion in self._all]

    async def start(self, index: int) -> None:
        await self._all[index].start()

    def stop_unhealthy(self, index: int, group: asyncio.TaskGroup) -> None:
        sidecar = self._all[index]
        assert isinstance(sidecar, Sidecar), "only sidecars have health checks"
        sidecar.stop_unhealthy(group)

    def end_supervision(self) -> None:
        """Stop all probes and timers, because the task is ending."""
        for sidecar in self._sidecars:
            sidecar.end_supervision()

    async def stop(self, ends_at: float) -> None:
        """Stop the running companions in reverse order. `ends_at` is the grace period's end in loop time."""
        self.end_supervision()
        for companion in reversed(self._all):
            if companion.container.is_alive:
                await companion.stop(ends_at - asyncio.get_running_loop().time())

    def failure(self, index: int) -> tuple[str, pb.Container | None]:
        """Return why a companion fails the task, and its container."""
        companion = self._all[index]
        return exit_description(companion.member.label, companion.container.latest), companion.container.latest

    def start_status(self, index: int) -> tuple[Why, Why]:
        """Return what a starting task waits for because of a companion, and an error if it is failing."""
        companion = self._all[index]
        if isinstance(companion, Sidecar):
            return companion.start_status()
        inits = [c for c in self._all if isinstance(c, InitContainer)]
        return f"running {companion.member.label}, {inits.index(companion) + 1} of {len(inits)}", ""

    def first_unready(self) -> "Sidecar | None":
        return next((sidecar for sidecar in self._sidecars if not sidecar.state().is_ready), None)


class _Companion:
    def __init__(
        self, member: TaskMember, context: TaskContext, record: TaskRecord, report_wait: Callable[[str], None]
    ) -> None:
        self.member = member
        self._record = record
        self.container = TaskContainer(context.runtime, member.id, lambda text: report_wait(f"{member.label}: {text}"))
        self._runtime = context.runtime
        self._report_wait = report_wait

    async def _stop(self, container: TaskContainer, grace_seconds: float) -> None:
        try:
            await container.end(self.member.spec, grace_seconds=grace_seconds)
        except NotFound:
            self.container.observe(None)


class InitContainer(_Companion):
    def state(self) -> CompanionState:
        return CompanionState(self.container.latest, is_skipped=self._record.accepted.is_initialized)

    async def start(self) -> None:
        self._report_wait(runtime_wait_reason(self.member, "start", fs_group=self._record.accepted.spec.fs_group))
        with with_companion_in_errors(self.member):
            try:
                await self.container.start_new_run()
            except Unavailable:
                raise
            except SwarmError:
                # The runtime also refuses if an earlier call, whose response was lost, has run it already.
                current = next((c for c in await self._runtime.containers() if c.id == self.member.id), None)
                if current is None or current.error or not has_started(current):
                    raise
                self.container.observe_response(current)

    async def stop(self, remaining_seconds: float) -> None:
        await self._stop(self.container, max(0.0, min(remaining_seconds, INIT_GRACE_SECONDS_MAX)))


class Sidecar(_Companion):
    """A sidecar, whose runs are identified by their start times. The restart delay is kept in memory only."""

    def __init__(
        self,
        member: TaskMember,
        context: TaskContext,
        record: TaskRecord,
        report_wait: Callable[[str], None],
        wake: Callable[[], None],
    ) -> None:
        super().__init__(member, context, record, report_wait)
        self.health = HealthWatch(context, record, self.container, wake, member)
        self._wake = wake
        self._checks = NO_CHECKS
        self._checked_run: float | None = None
        self._exited_run: float | None = None
        """The start times of the run that is being checked, and of the last run whose exit was handled."""
        self._failure = ""
        """Why it was last restarted, until it is ready again."""
        self._delay_seconds = 0.0
        self._delay: asyncio.TimerHandle | None = None
        self._settling: asyncio.TimerHandle | None = None
        self._stopping: asyncio.Task[None] | None = None
        self._is_supervised = True

    def state(self) -> CompanionState:
        assert self.member.companion is not None
        latest = self.container.latest
        # It may have started or exited since `update`, which is then about to be called again.
        is_checked = latest is not None and latest.started_at == self._checked_run
        is_exit_unhandled = self._has_exited() and latest is not None and latest.started_at != self._exited_run
        return CompanionState(
            latest,
            is_sidecar=True,
            blocks_start=self.member.companion.blocks_start,
            health=self._checks.health if is_checked else HealthState.STARTING,
            passes_readiness=self._checks.is_ready if self._checks.are_configured else self._settling is None,
            has_failed=self._delay_seconds > 0 or self._stopping is not None,
            is_restarting=is_exit_unhandled or self._delay is not None or self._stopping is not None,
        )

    async def update(self, group: asyncio.TaskGroup) -> None:
        latest = self.container.latest
        if not self._is_supervised or latest is None or self._record.state < TaskState.STARTING:
            return
        if self._checked_run not in (None, latest.started_at):
            self.health.restart()
        if self._has_exited() and latest.started_at != self._exited_run:
            self._exited_run = latest.started_at
            self.health.end()
            was_unhealthy = latest.started_at == self._checked_run and self._checks.health is HealthState.FAILING
            failure = self._unhealthy_text() if was_unhealthy else exit_description(self.member.label, latest)
            self._restart_later(failure, ran_seconds=latest.finished_at - latest.started_at)
        self._checks = await self.health.update(group)
        self._checked_run = latest.started_at
        if self.state().is_ready:
            self._failure = ""

    async def start(self) -> None:
        """Only a failed first start fails the task, since that indicates an invalid spec."""
        is_restart = has_started(self.container.latest)
        if not is_restart:
            self._report_wait(runtime_wait_reason(self.member, "start", fs_group=self._record.accepted.spec.fs_group))
        try:
            with with_companion_in_errors(self.member):
                await self.container.start_new_run()
        except SwarmError as error:
            if not is_restart or isinstance(error, Unavailable):
                raise
            self._restart_later(error.message, ran_seconds=0.0)
            return
        if self._settling is not None:
            self._settling.cancel()
        self._settling = asyncio.get_running_loop().call_later(SETTLE_SECONDS, self._on_settled)

    def stop_unhealthy(self, group: asyncio.TaskGroup) -> None:
        """Stop it in the background: the task's own exit or stop must not wait for a grace period."""
        self.health.end()
        self._stopping = group.create_task(self._stop_unhealthy(), name=f"stop-{self.member.id}")

    async def stop(self, remaining_seconds: float) -> None:
        min_seconds = min(GRACE_AFTER_HOOK_SECONDS, self.member.spec.stop_grace_period_seconds)
        await self._stop(self.container, max(remaining_seconds, min_seconds))

    def end_supervision(self) -> None:
        self._is_supervised = False
        self.health.end()
        for pending in (self._delay, self._settling, self._stopping):
            if pending is not None:
                pending.cancel()

    def start_status(self) -> tuple[Why, Why]:
        """Return what a starting task waits for, and an error if the sidecar is failing."""
        reason, error = (
            self._checks.start_status() if self._checks.are_configured else ("waiting for it to stay up", "")
        )
        wait = as_wait(reason)
        wait = replace(wait, args={**wait.args, "what": f"{self.member.label}: {wait.args['what']}"})
        return wait, self._failure or (error and f"{self.member.label}: {error}")

    def unready_reason(self) -> str:
        if self.container.is_alive and self._checks.health is HealthState.FAILING:
            return self._unhealthy_text()
        return self._failure or f"{self.member.label}: {self._checks.failure_output or 'waiting for its checks'}"

    def _has_exited(self) -> bool:
        return has_started(self.container.latest) and not self.container.is_alive

    def _unhealthy_text(self) -> str:
        output = self._checks.failure_output
        return f"{self.member.label} is unhealthy" + (f": {output}" if output else "")

    def _restart_later(self, failure: str, *, ran_seconds: float) -> None:
        self._failure = failure
        self._delay_seconds = restart_delay_seconds(self._delay_seconds, ran_seconds=ran_seconds)
        log.warning("restarting a sidecar", task=self._record.task_id, reason=failure, in_seconds=self._delay_seconds)
        if self._delay is not None:
            self._delay.cancel()
        self._delay = asyncio.get_running_loop().call_later(self._delay_seconds, self._on_delay_over)

    def _on_delay_over(self) -> None:
        self._delay = None
        self._wake()

    def _on_settled(self) -> None:
        self._settling = None
        self._wake()

    async def _stop_unhealthy(self) -> None:
        # The task is not stopping, so this wait is not reported. The runtime's watch reports the exit.
        unreported = TaskContainer(self._runtime, self.member.id, lambda _: None)
        try:
            await self._stop(unreported, self.member.spec.stop_grace_period_seconds)
            self.container.observe(unreported.latest)
        except SwarmError as error:
            log.warning("failed to stop an unhealthy sidecar; retrying", container=self.member.id, reason=error.message)
            await asyncio.sleep(STOP_RETRY_SECONDS)
        self._stopping = None
        self._wake()
