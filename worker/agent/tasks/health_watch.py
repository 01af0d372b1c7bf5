"""Manage the checks of a task's main container or of a sidecar: configure and start them, and report to the runtime."""

import asyncio
from collections.abc import Callable
from functools import partial

from pyswarm.common.log import get_logger
from pyswarm.common.specs.variable_expansion import with_expanded_probes
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.healthcheck.checks import Checks
from pyswarm.worker.agent.healthcheck.probes import ProbeResult, probe_container
from pyswarm.worker.agent.tasks.container import TaskContainer
from pyswarm.worker.agent.tasks.container_config import expand_spec
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.members import TaskMember
from pyswarm.worker.agent.tasks.network_request import accepts_connections, network_request_of
from pyswarm.worker.agent.tasks.record import TaskRecord

log = get_logger(__name__)

NO_CHECKS = Checks(ContainerSpec(), HealthConfig())

WINDOWS_SHELL = ("cmd", "/S", "/C")
"""Docker's default for a Windows image without a SHELL."""


class HealthWatch:
    """`changed` is called whenever a check's result changes."""

    def __init__(
        self,
        context: TaskContext,
        record: TaskRecord,
        container: TaskContainer,
        changed: Callable[[], None],
        member: TaskMember,
    ) -> None:
        self._member = member
        self._is_first_run = True
        self._ignored_failures: list[HealthConfig] = []
        self._context = context
        self._record = record
        self._container = container
        self._changed = changed
        self._checks: Checks | None = None
        self.image: pb.Image | None = None
        """The container's image, once it is pulled. It may define a health check."""

    async def update(self, group: asyncio.TaskGroup) -> Checks:
        """Return the container's checks; start them once it runs, and report changes to the runtime."""
        checks = await self._current(group)
        await self._report(checks)
        return checks

    def end(self) -> None:
        """Stop probing."""
        if self._checks is not None:
            self._checks.end()

    def restart(self) -> None:
        """Discard the results, because the container has been started again."""
        self.end()
        self._checks = None
        self._is_first_run = False

    async def _current(self, group: asyncio.TaskGroup) -> Checks:
        state = self._record.state
        if self._checks is None:
            if not TaskState.READY <= state <= TaskState.RUNNING:
                return NO_CHECKS
            image = self.image or await self._look_up_image()
            health = from_message(image.healthcheck, HealthConfig)
            shell = image.shell or (WINDOWS_SHELL if self._context.node.platform.os == "windows" else ())
            self._checks = Checks(self._spec(), health, shell)
        container = self._container.latest
        if (
            container is not None
            and self._container.is_running
            and TaskState.STARTING <= state <= TaskState.RUNNING
            and self._checks.are_configured
        ):
            # The journal stores the task's readiness, which is all that is known of a sidecar's health.
            was_ready = self._is_first_run and accepts_connections(self._record.accepted)
            self._checks.begin(
                group,
                self._probe,
                self._changed,
                age=max(0.0, self._context.clock.now() - container.started_at) if container.started_at else 0.0,
                was_passing=was_ready if self._member.is_sidecar else state is TaskState.RUNNING,
                was_ready=was_ready,
            )
        return self._checks

    def _spec(self) -> ContainerSpec:
        spec = self._member.spec
        if not spec.expand_variables:
            return spec
        return with_expanded_probes(expand_spec(spec, self._context.template_values(self._record.accepted)))

    async def _look_up_image(self) -> pb.Image:
        """After an agent restart, look up the container's image; an empty one if it is gone."""
        container = self._container.latest
        image = await self._context.images.with_id(container.image_id) if container is not None else None
        return image or pb.Image()

    async def _probe(self, config: HealthConfig) -> ProbeResult | None:
        if not self._container.is_running:
            return None
        open_socket = partial(self._context.network.probe_socket, network_request_of(self._record.accepted))
        pause_reports = self._container.pause_reports
        result = await probe_container(self._context.runtime, self._container.id, config, open_socket)
        # A probe that overlapped a pause, such as a backup's freeze, may have timed out because of it.
        was_paused = self._container.pause_reports != pause_reports
        if result is not None and result.passed:
            self._ignored_failures = [probe for probe in self._ignored_failures if probe != config]
        elif result is not None and was_paused and config not in self._ignored_failures:
            # Ignore only one such failure in a row: snapshots for a standby could overlap every probe of a hung task.
            self._ignored_failures.append(config)
            return None
        return result

    async def _report(self, checks: Checks) -> None:
        """Report the health status if the runtime does not have it; the runtime loses it when it restarts.

        Further passes are not reported: for many tasks, that would cost more than their HTTP or TCP probes.
        """
        container, health = self._container.latest, checks.report()
        if health is None or container is None or not self._container.is_running:
            return
        reported = container.health
        is_same = (reported.status, reported.failing_streak) == (health.status, health.failing_streak)
        if is_same and (reported.output or not health.output):
            return
        try:
            self._container.observe_response(await self._context.runtime.report_health(self._container.id, health))
        except Unavailable:
            raise
        except SwarmError as error:
            # The container has just exited, which does not harm the task.
            log.debug("failed to report container health", task=self._record.task_id, reason=error.message)
