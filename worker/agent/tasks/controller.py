"""The task controller: executes the steps that `steps.py` chooses for one task, and records each state.

A controller wakes when its assignment or its container changes, and ends when the task is unassigned and fully removed.
`resources.py` defines a task's resources and the order in which they are prepared and released.
"""

import asyncio
from collections.abc import Sequence

from pyswarm.common.log import get_logger
from pyswarm.common.rules.image_retention import IMAGE_REMARK
from pyswarm.common.rules.node_faults import node_condition_of
from pyswarm.common.rules.task_waits import NOT_READY, UNHEALTHY
from pyswarm.common.values.ports import is_chosen_by_node
from pyswarm.proto.errors import NotFound, SwarmError, Unavailable
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.healthcheck.checks import Checks
from pyswarm.worker.agent.healthcheck.watch import HealthWatch
from pyswarm.worker.agent.tasks.container import TaskContainer
from pyswarm.worker.agent.tasks.container_config import expand_spec, template_values
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.host_ports import choose_host_ports
from pyswarm.worker.agent.tasks.journal import Accepted
from pyswarm.worker.agent.tasks.listening import until_listening
from pyswarm.worker.agent.tasks.network_request import expected_ports, is_load_balanced, published_ports
from pyswarm.worker.agent.tasks.record import TaskRecord, accepts_connections
from pyswarm.worker.agent.tasks.resources import TaskResource, TaskResources, runtime_wait_reason
from pyswarm.worker.agent.tasks.steps import Step, final_status, next_step
from pyswarm.worker.agent.tasks.wait_reporter import WaitReporter

log = get_logger(__name__)

RETRY_SECONDS = 1.0
"""Delay after a step that failed for a transient reason, such as a restart of the runtime."""

DRAIN_SECONDS_MIN = 0.1
"""The minimum drain delay of a load-balanced task: its last connections reach the program, and short requests are
answered, before it gets the stop signal.
"""


class TaskController:
    def __init__(self, accepted: Accepted, context: TaskContext, resources: Sequence[TaskResource]) -> None:
        """`resources` lists every kind of resource that a task may hold on this node, in order."""
        self._context = context
        self._record = TaskRecord(accepted, context)
        self._wait = WaitReporter(context.waiting, lambda: self.status, self._record.report_wait_reason)
        self._container = TaskContainer(context.runtime, accepted.task.id, self._wait.begin)
        self._resources = TaskResources(
            accepted.task.id, resources, may_exist=self._record.state >= TaskState.PREPARING
        )
        self._woken = asyncio.Event()
        self._woken.set()
        self._health = HealthWatch(context, self._record, self._container, self._woken.set)
        self._file_updater = _FileUpdater(context)
        self._is_assigned = True
        self._remark = ""
        # Ports that were published before the agent restarted still are.
        self._is_open = accepts_connections(accepted)
        self._finished = asyncio.Event()
        if self._record.state.is_terminal:
            self._finished.set()

    @property
    def task_id(self) -> str:
        return self._record.task_id

    @property
    def status(self) -> TaskStatus:
        return self._record.status

    # -- calls from the agent

    def assign(self, assignment: Accepted) -> None:
        """Take a new version of the assignment."""
        self._record.update_assignment(assignment)
        # A secret or config may have arrived only now, after a restart of the agent.
        self._file_updater.may_be_stale = True
        self._wake()

    def unassign(self) -> None:
        """The managers have forgotten the task: remove all of it."""
        self._is_assigned = False
        self._wake()

    async def end(self) -> None:
        """Stop the task gracefully for machine shutdown, as if the managers had requested it.

        Returns once it has stopped. A task that never ran is only prevented from starting; its image pull is not
        awaited.
        """
        if self._record.desired < TaskState.SHUTDOWN:
            self._record.set_desired_state(TaskState.SHUTDOWN)
            self._wake()
        if self._record.state >= TaskState.STARTING:
            await self._finished.wait()

    def observe(self, container: pb.Container | None) -> None:
        """Record the runtime's latest state of the container; None if it does not exist."""
        self._container.observe(container)
        self._woken.set()

    def _wake(self) -> None:
        """Wake the controller, and cancel the image pull if the task should no longer run."""
        if not self._is_assigned or self._record.desired > TaskState.COMPLETE:
            self._resources.cancel_wait()
        self._woken.set()

    # -- main loop

    async def run(self) -> None:
        """Drive the task until it is unassigned and gone."""
        async with asyncio.TaskGroup() as group:
            try:
                await self._run_steps(group)
            finally:
                self._wait.end()
            self._finished.set()
            self._health.end()

    async def _run_steps(self, group: asyncio.TaskGroup) -> None:
        while True:
            await self._woken.wait()
            self._woken.clear()
            try:
                if not self._is_assigned:
                    await self._remove()
                    return
                while await self._step(group) and self._is_assigned:
                    pass
                if self._container.is_alive:
                    await self._file_updater.update(self._record.accepted)
            except Unavailable as error:
                log.warning("task step failed; retrying", task=self.task_id, reason=error.message)
                self._report_blocker(error.message)
                await asyncio.sleep(RETRY_SECONDS)
                self._woken.set()
            except SwarmError as error:
                await self._fail(error.message, node_condition_of(error))
            except OSError as error:
                await self._fail(f"node error: {error}", node_condition_of(error))

    async def _step(self, group: asyncio.TaskGroup) -> bool:
        """Do one step; return whether there may be another one at once."""
        checks = await self._health.update(group)
        step = next_step(
            self._record.desired,
            self._record.state,
            self._container.latest,
            must_release=self._resources.needs_release,
            health=checks.health,
            is_ready=checks.is_ready,
            is_open=self._is_open,
        )
        match step:
            case Step.WAIT:
                if self._record.state is TaskState.STARTING and checks.exist:
                    self._wait_for_checks(checks)
                return False
            case Step.ACCEPT:
                self._record_state(TaskState.ACCEPTED, "accepted")
            case Step.PREPARE:
                await self._prepare()
            case Step.START:
                if reason := self._context.acquire_mounts(self.task_id, self._woken.set):
                    if self.status.err != reason:
                        self._record_state(self._record.state, self.status.message, reason)
                    return False
                await self._start(checks)
            case Step.RUN:
                await self._publish_ports()
                self._record_state(TaskState.RUNNING, "started" + self._remark)
            case Step.OPEN:
                await self._publish_ports()
                self._record.record_readiness("ready again", is_shut=False, container=self._container.latest)
            case Step.SHUT:
                await self._unpublish_ports()
                message = f"{NOT_READY}: {checks.failure_output}"
                self._record.record_readiness(message, is_shut=True, container=self._container.latest)
            case Step.UNHEALTHY:
                await self._stop_unhealthy(checks.failure_output)
            case Step.STOP:
                await self._stop()
            case Step.CANCEL:
                self._record_state(TaskState.SHUTDOWN, "shutdown")
            case Step.RECORD_EXIT:
                await self._record_exit(was_requested=False)
            case Step.LOST:
                self._record_state(TaskState.FAILED, "failed", "the container is gone")
            case Step.RELEASE:
                await self._resources.release_after_exit()
        return True

    async def _prepare(self) -> None:
        if self._record.state < TaskState.PREPARING:
            self._record_state(TaskState.PREPARING, "preparing")
        prepared = await self._resources.prepare(self._record.accepted, self._wait.begin)
        self._wait.end()
        if prepared is None:
            return
        assert prepared.container is not None, "the container is the last resource to be prepared"
        if prepared.image is not None:
            self._health.image = prepared.image.image
            self._remark = IMAGE_REMARK + prepared.image.remark if prepared.image.remark else ""
        self._container.observe_response(prepared.container)
        if self._record.state < TaskState.READY:
            self._record_state(TaskState.READY, "prepared")

    async def _start(self, checks: Checks) -> None:
        is_gated = checks.exist
        if self._record.state < TaskState.STARTING:
            self._record_state(TaskState.STARTING, f"starting: {checks.start_status()[0]}" if is_gated else "starting")
        exposed = self._health.image.exposed_tcp_ports if self._health.image is not None else ()
        expected = frozenset() if is_gated else expected_ports(self._record.accepted, exposed)
        # Before the start, so that an unavailable port does not waste a container start.
        self._wait.begin("publishing its ports")
        if not self.status.host_ports and any(map(is_chosen_by_node, self._record.accepted.ports)):
            self._record.record_host_ports(await choose_host_ports(self._record.accepted, self._context))
        if expected:
            await self._context.network.check(published_ports(self._record.accepted))
        elif not is_gated:
            await self._publish_ports()
        # A task runs only once: the start of its container must be on disk, even after a power failure.
        self._wait.begin("waiting for the node's disk")
        await self._context.journal.synced()
        self._wait.begin(runtime_wait_reason(self._record.accepted, "start"))
        await self._container.start()
        if expected and self._container.latest is not None:
            self._wait.begin(f"waiting for it to listen on port {' or '.join(map(str, sorted(expected)))}")
            await until_listening(self._container.latest.pid, expected, should_wait=self._should_serve)

    def _wait_for_checks(self, checks: Checks) -> None:
        reason, error = checks.start_status()
        if error:
            self._report_blocker(error)
        elif self.status.err:
            self._record.report_wait_reason(f"starting: {reason}")
        self._wait.begin(reason)

    def _should_serve(self) -> bool:
        return self._is_assigned and self._record.desired <= TaskState.COMPLETE and self._container.is_running

    async def _publish_ports(self) -> None:
        await self._context.network.publish(self.task_id, published_ports(self._record.accepted))
        self._is_open = True

    async def _unpublish_ports(self) -> None:
        await self._context.network.unpublish(self.task_id)
        self._is_open = False

    async def _stop(self) -> None:
        # Remove it from the rules first: new connections go elsewhere while existing ones finish.
        was_open = self._is_open and self._record.state is TaskState.RUNNING
        await self._unpublish_ports()
        self._health.end()
        spec = self._record.accepted.spec.container_spec
        delay = max(spec.drain_delay_seconds, DRAIN_SECONDS_MIN if is_load_balanced(self._record.accepted) else 0.0)
        if was_open and delay:
            self._wait.begin(f"letting its connections finish for {delay:g} s (drain delay)")
            await self._container.wait_for_end(delay)
        await self._container.end(spec)
        await self._record_exit(was_requested=True)

    async def _stop_unhealthy(self, output: str) -> None:
        await self._unpublish_ports()
        self._health.end()
        await self._container.end(self._record.accepted.spec.container_spec)
        self._record_state(TaskState.FAILED, "failed", f"{UNHEALTHY}: {output}" if output else UNHEALTHY)

    async def _record_exit(self, *, was_requested: bool) -> None:
        # The container may be removed while its ports are being closed; keep its exit status.
        container = self._container.latest
        assert container is not None, "an ended task has a container"
        await self._context.network.unpublish(self.task_id)
        self._record_state(*final_status(container, was_requested=was_requested))

    async def _fail(self, reason: str, node_condition: str) -> None:
        """A task that fails before it ran is REJECTED, and FAILED afterwards. Its container is stopped."""
        if not self._record.state.is_terminal:
            self._health.end()
            await self._stop_container()
            rejected = self._record.state < TaskState.STARTING
            self._record_state(TaskState.REJECTED if rejected else TaskState.FAILED, "failed", reason, node_condition)
        else:
            log.error("failed to clean up after a task; retrying", task=self.task_id, reason=reason)
            await asyncio.sleep(RETRY_SECONDS)
        self._woken.set()

    async def _stop_container(self) -> None:
        while self._container.is_alive:
            try:
                await self._container.end(self._record.accepted.spec.container_spec)
            except Unavailable as error:
                log.warning("failed to stop a task's container; retrying", task=self.task_id, reason=error.message)
                await asyncio.sleep(RETRY_SECONDS)
            except SwarmError as error:
                log.error("failed to stop a task's container", task=self.task_id, reason=error.message)
                return

    async def _remove(self) -> None:
        """Stop the container, release the task's resources, and remove it from the journal."""
        await self._context.network.unpublish(self.task_id)
        if self._container.is_alive:
            try:
                await self._container.end(self._record.accepted.spec.container_spec)
            except NotFound:
                log.debug("the container was already removed", task=self.task_id)
        await self._resources.release()
        self._record.forget()
        log.info("task removed", task=self.task_id)

    def _report_blocker(self, reason: str) -> None:
        """Report what blocks a task that is not running yet: its registry or its health check."""
        if self._record.state in (TaskState.PREPARING, TaskState.STARTING) and self.status.err != reason:
            self._record_state(self._record.state, self.status.message, reason)

    def _record_state(self, state: TaskState, message: str, err: str = "", node_condition: str = "") -> None:
        self._wait.end()
        self._record.record_state(state, message, err, container=self._container.latest, node_condition=node_condition)
        if state.is_terminal:
            self._health.end()
            self._finished.set()


class _FileUpdater:
    """Updates the secrets and configs of one running container in place, if its service requests that.

    `may_be_stale`: its files may differ from the versions that the managers sent.
    """

    def __init__(self, context: TaskContext) -> None:
        self._context = context
        self.may_be_stale = False
        self._signals_due: set[str] = set()
        """The signals still to be sent to the container for replaced files."""

    async def update(self, task: Accepted) -> None:
        """Replace outdated files and signal the container. Raises Unavailable if the caller should retry."""
        if self.may_be_stale:
            self.may_be_stale = False
            values = template_values(task, self._context.node_id, self._context.node)
            secrets, spec = self._context.secrets, expand_spec(task, values)
            signals = await secrets.run_file_operation(spec, lambda: secrets.replace(task.task.id, spec, values))
            self._signals_due |= set(signals)
        for signal in sorted(self._signals_due):
            log.info("files were replaced", task=task.task.id, signal=signal)
            try:
                await self._context.runtime.kill(task.task.id, signal)
            except Unavailable:
                raise
            except SwarmError as error:
                # It has just exited, which the watch will report.
                log.warning(
                    "failed to signal a container after replacing its files", task=task.task.id, reason=error.message
                )
            self._signals_due.discard(signal)
