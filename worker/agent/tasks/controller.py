"""The task controller: executes the steps that `steps.py` chooses for one task, and records each state.

A controller wakes when its assignment or a container changes, and ends when the task is unassigned and fully removed.
`resources.py` defines a task's resources and the order in which they are prepared and released, and `companions.py`
runs its init containers and sidecars.
"""

import asyncio
from collections.abc import Sequence
from functools import partial

from pyswarm.common.log import get_logger
from pyswarm.common.rules.storage.container_files import is_discard_requested
from pyswarm.common.rules.storage.mount_claims import has_writable_mount
from pyswarm.common.rules.tasks.node_faults import node_condition_of
from pyswarm.common.rules.tasks.pausing import PAUSED, is_paused
from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.common.rules.tasks.servers import shows_server
from pyswarm.common.rules.tasks.task_ends import was_stopped_with_service
from pyswarm.common.specs.storage.image_mounts import (
    describe_written_files,
    has_writable_image_mount,
    is_project_folder,
)
from pyswarm.common.values.ports import is_chosen_by_node
from pyswarm.proto.errors import NotFound, SwarmError, Unavailable
from pyswarm.proto.model.objects import TaskStatus, WrittenFiles
from pyswarm.proto.model.reasons import ReasonCode, Why, as_wait
from pyswarm.proto.model.spec import TaskSpec, mounts_of
from pyswarm.proto.model.states import MountType, RestartCondition, TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.healthcheck.checks import Checks
from pyswarm.worker.agent.tasks.anonymous_volumes import VolumeAdoption
from pyswarm.worker.agent.tasks.attached_client import AttachedClient
from pyswarm.worker.agent.tasks.companion_steps import next_companion_step
from pyswarm.worker.agent.tasks.companions import Companions
from pyswarm.worker.agent.tasks.connection_draining import drain_connections, wait_for_drain_delay
from pyswarm.worker.agent.tasks.container import TaskContainer
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.file_updates import FileUpdater
from pyswarm.worker.agent.tasks.health_watch import HealthWatch
from pyswarm.worker.agent.tasks.host_folders import FolderWatch
from pyswarm.worker.agent.tasks.host_ports import choose_host_ports
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.left_files import LeftFiles
from pyswarm.worker.agent.tasks.listening import ListenerWatch, until_listening
from pyswarm.worker.agent.tasks.members import members_of
from pyswarm.worker.agent.tasks.network_request import (
    accepts_connections,
    drain_delay_seconds,
    expected_ports,
    is_on_host_network,
    published_ports,
)
from pyswarm.worker.agent.tasks.post_start import PostStartHooks
from pyswarm.worker.agent.tasks.record import TaskRecord, boot_identity, has_rebooted_since
from pyswarm.worker.agent.tasks.resources import TaskResource, TaskResources, runtime_wait_reason
from pyswarm.worker.agent.tasks.steps import Step, final_status, next_step
from pyswarm.worker.agent.tasks.wait_reporter import WaitReporter

log = get_logger(__name__)

RETRY_SECONDS = 1.0
"""Delay after a step that failed for a transient reason, such as a restart of the runtime."""


class TaskController:
    def __init__(self, accepted: AcceptedTask, context: TaskContext, resources: Sequence[TaskResource]) -> None:
        """`resources` lists every kind of resource that a task may hold on this node, in order."""
        self._context = context
        self._record = TaskRecord(accepted, context)
        self._wait = WaitReporter(context.waiting, lambda: self.status, self._record.report_wait_reason)
        self._container = TaskContainer(context.runtime, accepted.task.id, self._wait.begin)
        self._woken = asyncio.Event()
        self._woken.set()
        self._companions = (
            Companions(context, self._record, self._wait.begin, self._woken.set) if accepted.spec.companions else None
        )
        self.companion_ids = () if self._companions is None else tuple(self._companions.containers)
        self._has_rebooted = has_rebooted_since(accepted.boot)
        self._resources = TaskResources(
            accepted.task.id,
            resources,
            may_exist=self._record.state >= TaskState.PREPARING,
            companion_ids=self.companion_ids,
        )
        self._main = members_of(accepted)[-1]
        self._health = HealthWatch(context, self._record, self._container, self._woken.set, self._main)
        self._listeners = ListenerWatch(context.network, self._record, self._container, self._woken.set)
        self._adoption = VolumeAdoption(context, self._record, self._woken.set)
        self._folders = FolderWatch(self._record, context.node.hostname, self._report_start_blocker, self._woken.set)
        self._hooks = PostStartHooks(context.runtime, self._record, self._container, self._woken.set)
        one_off = accepted.spec.one_off
        self.client = AttachedClient(self._woken.set) if one_off is not None and one_off.is_attached else None
        self._file_updater = FileUpdater(context)
        self._left_files = LeftFiles(context, self._record)
        self._is_assigned = True
        self._remark = ""
        # Ports that were published before the agent restarted are still published.
        self._are_ports_open = accepts_connections(accepted)
        self._ports_as_published = accepted.ports
        self._finished = asyncio.Event()
        if self._record.state.is_terminal:
            self._finished.set()

    @property
    def task_id(self) -> str:
        return self._record.task_id

    @property
    def status(self) -> TaskStatus:
        return self._record.status

    @property
    def spec(self) -> TaskSpec:
        return self._record.accepted.spec

    def container(self, container_id: str) -> pb.Container | None:
        """Return the latest known state of the main container or of a companion."""
        if self._companions is None or container_id == self.task_id:
            return self._container.latest
        return self._companions.containers[container_id].latest

    # -- calls from the agent

    def assign(self, assignment: AcceptedTask) -> None:
        """Apply a new version of the assignment."""
        self._record.update_assignment(assignment)
        # A secret or config may have arrived only now, after a restart of the agent.
        self._file_updater.may_be_stale = True
        self._wake()

    def unassign(self) -> None:
        """Remove the task completely, because the managers have deleted it."""
        self._is_assigned = False
        self._wake()

    async def end(self) -> None:
        """Stop the task gracefully for machine shutdown, as if the managers had requested it.

        Returns once it has stopped. A task that never ran is only prevented from starting; its image pull is not
        awaited.
        """
        self._record.end_connection_draining()
        if self._record.desired < TaskState.SHUTDOWN:
            self._record.set_desired_state(TaskState.SHUTDOWN)
            self._wake()
        if self._record.state >= TaskState.STARTING:
            await self._finished.wait()

    def observe(self, container: pb.Container | None) -> None:
        """Record the runtime's latest state of the container; None if it does not exist."""
        self._container.observe(container)
        self._woken.set()

    def observe_companion(self, container_id: str, container: pb.Container | None) -> None:
        """Like `observe`, for one of `companion_ids`."""
        assert self._companions is not None
        self._companions.containers[container_id].observe(container)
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
            self._end_checks()
            self._folders.end()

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
                if self._is_anything_alive:
                    await self._file_updater.update(self._record.accepted)
                elif self._is_assigned and self._record.state.is_terminal:
                    await self._left_files.settle()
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
        """Perform one step, and return whether another may follow immediately."""
        await self._context.network.set_metadata_access(self.task_id, self._record.accepted.metadata_access)
        await self._adoption.update(self.container)
        if self._are_ports_open and self._ports_as_published != self._record.accepted.ports:
            await self._publish_ports()
        checks = await self._health.update(group)
        self._hooks.update(group)
        if self.client is not None:
            self.client.update(self._record.state)
        if self._record.state is TaskState.RUNNING and self._record.desired <= TaskState.COMPLETE:
            await self._listeners.begin(group)  # for a task without target ports, or that an earlier agent started
            self._folders.admits(group)
            await self._report_pause(checks)
        if self._companions is not None:
            return await self._step_with_companions(self._companions, checks, group)
        return await self._perform(self._next_step(checks, is_ready=checks.is_ready), checks, group)

    def _next_step(self, checks: Checks, *, is_ready: bool) -> Step:
        return next_step(
            self._record.desired,
            self._record.state,
            self._container.latest,
            must_release=self._resources.needs_release,
            health=checks.health,
            is_ready=is_ready and not self._hooks.pending and not is_paused(self.status),
            is_open=self._are_ports_open,
            has_rebooted=self._has_rebooted,
        )

    async def _step_with_companions(self, companions: Companions, checks: Checks, group: asyncio.TaskGroup) -> bool:
        await companions.update(group)
        states = companions.states()
        step, index = next_companion_step(
            self._next_step(checks, is_ready=checks.is_ready and all(state.is_ready for state in states)),
            desired=self._record.desired,
            state=self._record.state,
            main=self._container.latest,
            companions=states,
            has_rebooted=self._has_rebooted,
        )
        unready = companions.first_unready()
        match step, index:
            case Step.WAIT, int(index):
                self._wait_to_start(*companions.start_status(index))
                return False
            case Step.WAIT, None if unready is not None and self._record.state is TaskState.STARTING:
                self._wait_to_start(*unready.start_status())
                return False
            case Step.UNPUBLISH, None if unready is not None:
                await self._mark_not_ready(unready.unready_reason())
            case Step.START_COMPANION, int(index):
                return await self._start_companion(companions, index, group)
            case Step.STOP_SIDECAR, int(index):
                companions.stop_unhealthy(index, group)
            case Step.STOP_COMPANIONS, _:
                await self._unpublish_ports()
                await self._end_containers()
            case Step.COMPANION_FAILED, int(index):
                reason, container = companions.failure(index)
                await self._unpublish_ports()
                await self._end_containers()
                await self._record_end(TaskState.FAILED, "failed", reason, container=container)
            case _:
                return await self._perform(step, checks, group)
        return True

    async def _perform(self, step: Step, checks: Checks, group: asyncio.TaskGroup) -> bool:
        match step:
            case Step.WAIT:
                if self._record.state is TaskState.STARTING and self._hooks.pending:
                    self._wait_to_start(f"running post_start hook {self._hooks.pending}", "")
                elif self._record.state is TaskState.STARTING and checks.are_configured:
                    self._wait_to_start(*checks.start_status())
                return False
            case Step.ACCEPT:
                self._record_state(TaskState.ACCEPTED, "accepted")
            case Step.PREPARE:
                await self._prepare()
            case Step.START:
                if not await self._acquire_mounts(group):
                    return False
                await self._merge_folders()
                if not await self._take_files():
                    return False
                if self.client is not None and not self.client.count:
                    if self._record.state < TaskState.STARTING:
                        self._record_state(TaskState.STARTING, "waiting for its client to attach")
                        return True
                    return False
                await self._start(checks)
            case Step.RUN:
                await self._listeners.begin(group)
                if reason := self._listeners.hold_reason():
                    self._wait_to_start(reason, "")
                    return False
                await self._publish_ports()
                message = ReasonCode.IMAGE_FALLBACK.of(remark=self._remark) if self._remark else "started"
                self._wait.end()
                self._record.record_state(
                    TaskState.RUNNING, message, container=self._container.latest, is_checked=checks.are_configured
                )
            case Step.REPUBLISH:
                await self._publish_ports()
                self._record.record_readiness("ready again", is_shut=False, container=self._container.latest)
            case Step.UNPUBLISH:
                await self._mark_not_ready(checks.failure_output)
            case Step.UNHEALTHY:
                await self._stop_unhealthy(checks.failure_output)
            case Step.STOP:
                await self._stop_pending_start()
                await self._stop()
            case Step.CANCEL:
                await self._stop_pending_start()
                await self._record_end(TaskState.SHUTDOWN, "shutdown")
            case Step.RECORD_EXIT:
                await self._record_exit(was_requested=False)
            case Step.LOST:
                await self._record_end(TaskState.FAILED, "failed", "the container is gone")
            case Step.REBOOTED:
                cause = "the machine went down after the task was prepared"
                await self._record_end(TaskState.FAILED, "failed", ReasonCode.CONTAINER_ERROR.of(cause=cause))
            case Step.RELEASE:
                await self._resources.release_after_exit()
            case _:
                raise AssertionError(f"{step} is a step of companions")
        return True

    async def _prepare(self) -> None:
        if self._record.state < TaskState.PREPARING:
            self._record_state(TaskState.PREPARING, "preparing")
        if self._has_rebooted:
            await self._resources.release()  # its container refers to a namespace and to secrets that are gone
        if self._context.network.binds_ports_at_create:
            await self._choose_host_ports()
        prepared = await self._resources.prepare(self._record.accepted, self._wait.begin)
        self._wait.end()
        if prepared is None:
            return
        if (pulled := prepared.images.get(self.task_id)) is not None:
            self._health.image = pulled.image
            images = (pulled, *prepared.images.values(), *prepared.mounted_images.values())
            self._remark = next((image.remark for image in images if image.remark), "")
        self._container.observe_response(prepared.containers[self.task_id])
        if self._companions is not None:
            self._companions.take_prepared(prepared)
        if prepared.named_volumes is not None:
            self._record.record_named_volumes(prepared.named_volumes)
            self._context.update_mounts(self._record.accepted)
        self._record.set_boot(boot_identity())
        self._has_rebooted = False
        self._record_state(TaskState.READY, "prepared")

    async def _choose_host_ports(self) -> None:
        if not self.status.host_ports and any(map(is_chosen_by_node, self._record.accepted.ports)):
            self._record.record_host_ports(await choose_host_ports(self._record.accepted, self._context))

    async def _acquire_mounts(self, group: asyncio.TaskGroup) -> bool:
        """Return whether the task may start to write its volumes; if not, report what it waits for."""
        if reason := await self._context.acquire_mounts(self.task_id, self._woken.set):
            self._report_start_blocker(reason)
        return not reason and self._folders.admits(group)

    async def _merge_folders(self) -> None:
        """This is not a part of preparing, because the task that this one replaces may run until its start."""
        accepted = self._record.accepted
        for member in members_of(accepted) if self._record.state < TaskState.STARTING else ():
            if any(map(is_project_folder, member.spec.mounts)):
                self._wait.begin("merging the project's files into its volumes")
                await self._context.runtime.merge_folders(member.id, since=accepted.merge_images_since)

    async def _take_files(self) -> bool:
        """Take over the predecessor's files, and return whether the task may start.

        This comes last before STARTING, which tells the managers that the files are now this task's.
        """
        earlier = earlier_of(self._record.accepted.task)
        if not earlier.files_task_id or self._record.state >= TaskState.STARTING:
            return True
        await self._left_files.take_task_volumes()

        companions = () if self._companions is None else self._companions.containers.values()
        for container in (self._container, *companions):
            if container.latest is None or not container.latest.config.files_from:
                continue
            self._wait.begin("taking over the previous task's files")
            if not await self._context.runtime.take_files(container.id):
                if earlier.overlaps:
                    return True  # the predecessor stops only once this task runs
                self._report_start_blocker("waiting for the previous task to stop, whose files it takes over")
                asyncio.get_running_loop().call_later(RETRY_SECONDS, self._woken.set)
                return False
        return True

    def _report_start_blocker(self, reason: Why) -> None:
        if self.status.err != str(reason):
            self._record_state(self._record.state, self.status.message, reason)

    async def _start_companion(self, companions: Companions, index: int, group: asyncio.TaskGroup) -> bool:
        if not await self._acquire_mounts(group):
            return False
        await self._merge_folders()
        if not await self._take_files():
            return False
        if companions.states()[index].is_skipped:
            return True
        if self._record.state < TaskState.STARTING:
            self._record_state(TaskState.STARTING, "starting")
        if self._record.state is TaskState.STARTING:
            # An init container runs only once, so the journal must record the start durably first.
            self._wait.begin("waiting for the node's disk")
            await self._context.journal.synced()
        await companions.start(index)
        return True

    async def _start(self, checks: Checks) -> None:
        has_checks = checks.are_configured
        if self._record.state < TaskState.STARTING:
            self._record_state(TaskState.STARTING, as_wait(checks.start_status()[0]) if has_checks else "starting")
        exposed = self._health.image.exposed_tcp_ports if self._health.image is not None else ()
        routed = self._context.network.routed_ports(self._record.accepted.task.service_id)
        is_exempt = has_checks or self.spec.one_off is not None or self._hooks.pending
        expected = frozenset() if is_exempt else expected_ports(self._record.accepted, exposed, routed=routed)
        # Before the start, so that an unavailable port does not waste a container start.
        self._wait.begin("publishing its ports")
        await self._choose_host_ports()
        if expected or self._hooks.pending or self._companions is not None:
            await self._context.network.check(published_ports(self._record.accepted))
        elif not has_checks:
            await self._publish_ports()
        # A task runs only once, so the journal must record the start durably before the container starts.
        self._wait.begin("waiting for the node's disk")
        await self._context.journal.synced()
        self._left_files.mark_initialized()
        self._wait.begin(runtime_wait_reason(self._main, "start", fs_group=self.spec.fs_group))
        await self._container.start()
        if expected and self._container.latest is not None:
            self._wait.begin(f"waiting for it to listen on port {' or '.join(map(str, sorted(expected)))}")
            is_listening = partial(
                self._context.network.is_listening, self.task_id, expected, pid=self._container.latest.pid
            )
            await until_listening(is_listening, should_wait=self._should_serve)

    def _wait_to_start(self, reason: Why, error: Why) -> None:
        if error:
            self._report_blocker(error)
        elif self.status.err:
            self._record.report_wait_reason(as_wait(reason))
        self._wait.begin(reason)

    def _should_serve(self) -> bool:
        return self._is_assigned and self._record.desired <= TaskState.COMPLETE and self._container.is_running

    async def _publish_ports(self) -> None:
        accepted = self._record.accepted
        await self._context.network.publish(self.task_id, published_ports(accepted))
        self._are_ports_open, self._ports_as_published = True, accepted.ports

    async def _unpublish_ports(self) -> None:
        await self._context.network.unpublish(self.task_id)
        self._are_ports_open = False

    async def _report_pause(self, checks: Checks) -> None:
        """Unlike the short freeze of a backup, a user's pause makes the task not ready."""
        container = self._container.latest
        if container is not None and container.paused_by_user and not is_paused(self.status):
            await self._mark_not_ready(PAUSED)
        elif is_paused(self.status) and self._container.is_running:
            await self._mark_not_ready(checks.failure_output)  # the next step publishes it if its checks pass

    async def _mark_not_ready(self, output: str) -> None:
        await self._unpublish_ports()
        self._record.record_readiness(
            ReasonCode.NOT_READY.of(output=output), is_shut=True, container=self._container.latest
        )

    async def _stop_pending_start(self) -> None:
        """Stop any container that the runtime is still starting.

        Applying fs_group can outlast the start call, or the agent that made it. The runtime handles a stop after that
        start, and ignores it for a container that is not being started.
        """
        if self._record.state is not TaskState.STARTING or not self.spec.fs_group:
            return
        companions = () if self._companions is None else self._companions.containers.values()
        for container in (self._container, *companions):
            if container.latest is not None and container.latest.state == pb.CREATED:
                self._wait.begin("waiting for the runtime to finish applying fs_group")
                await container.stop(self._main.spec.stop_grace_period_seconds)

    async def _stop(self) -> None:
        # Unpublish its ports first: new connections go elsewhere while existing ones finish.
        was_open = self._are_ports_open and self._record.state is TaskState.RUNNING
        await self._unpublish_ports()
        self._end_checks()
        delay = drain_delay_seconds(self._record.accepted)
        if was_open and delay:
            self._wait.begin(f"letting its connections finish for {delay:g} s (drain delay)")
            await wait_for_drain_delay(self._record.accepted, self._container, self._context.network)
        if self._may_drain_connections():
            self._wait.begin("waiting up to an hour for its connections to close")
            await drain_connections(
                self._record.accepted, self._container, self._context.network, may_wait=self._may_drain_connections
            )
        await self._end_containers()
        if self._container.latest is None:
            await self._record_end(TaskState.SHUTDOWN, "shutdown")  # only companions were left
        else:
            await self._record_exit(was_requested=True)

    def _may_drain_connections(self) -> bool:
        return self._is_assigned and self._record.accepted.task.is_draining_connections

    async def _stop_unhealthy(self, output: str) -> None:
        await self._unpublish_ports()
        await self._end_containers()
        error = ReasonCode.UNHEALTHY.of(output=output) if output else "task: unhealthy container"
        await self._record_end(TaskState.FAILED, "failed", error)

    @property
    def _is_anything_alive(self) -> bool:
        return self._container.is_alive or (self._companions is not None and self._companions.is_any_alive)

    def _end_checks(self) -> None:
        self._health.end()
        self._hooks.end()
        self._listeners.end()
        if self._companions is not None:
            self._companions.end_supervision()

    async def _end_containers(self) -> None:
        """Stop the main container, then the companions within the rest of its grace period."""
        self._end_checks()
        spec = self._main.spec
        if self._companions is None:
            await self._container.end(spec)
            return
        ends_at = asyncio.get_running_loop().time() + spec.stop_grace_period_seconds
        if self._container.is_alive:
            try:
                await self._container.end(spec)
            except NotFound:
                self._container.observe(None)
        await self._companions.stop(ends_at)

    async def _record_exit(self, *, was_requested: bool) -> None:
        # The container may be removed while its ports are being closed; keep its exit status.
        container = self._container.latest
        assert container is not None, "an ended task has a container"
        await self._context.network.unpublish(self.task_id)
        if self._has_rebooted and self._stays_down_after_success and container.exit_code == 0 and not container.error:
            was_requested = True  # most likely by the SIGTERM of a shutdown that stopped the agent first
        state, message, err = final_status(container, was_requested=was_requested)
        is_program_at_fault = not (self._has_rebooted or container.error)
        why = ReasonCode.CONTAINER_ERROR.of(cause=err) if err and not is_program_at_fault else err
        await self._record_end(state, message, why)

    @property
    def _stays_down_after_success(self) -> bool:
        """Whether this is a service's task that is replaced however it ends, except with exit status 0."""
        is_job = bool(self._record.accepted.task.job_iteration)
        return self.spec.restart_policy.condition is RestartCondition.ON_FAILURE and not is_job

    async def _fail(self, reason: str, node_condition: str) -> None:
        """Stop the task's containers and mark it FAILED, or REJECTED if it never ran."""
        if not self._record.state.is_terminal:
            self._end_checks()
            await self._stop_after_failure()
            rejected = self._record.state < TaskState.STARTING
            await self._record_end(
                TaskState.REJECTED if rejected else TaskState.FAILED, "failed", reason, node_condition
            )
        else:
            log.error("failed to clean up after a task; retrying", task=self.task_id, reason=reason)
            await asyncio.sleep(RETRY_SECONDS)
        self._woken.set()

    async def _stop_after_failure(self) -> None:
        while self._is_anything_alive:
            try:
                await self._end_containers()
            except Unavailable as error:
                log.warning("failed to stop a task's container; retrying", task=self.task_id, reason=error.message)
                await asyncio.sleep(RETRY_SECONDS)
            except SwarmError as error:
                log.error("failed to stop a task's container", task=self.task_id, reason=error.message)
                return

    async def _remove(self) -> None:
        """Stop the containers, release the task's resources, and remove it from the journal."""
        await self._context.network.unpublish(self.task_id)
        if self._is_anything_alive:
            try:
                await self._end_containers()
            except NotFound:
                log.debug("the container was already removed", task=self.task_id)
        if not self._record.state.is_terminal:
            await self._discarded_files()
        await self._resources.release(discard_files=is_discard_requested(self._record.accepted.task))
        self._record.forget()
        log.info("task removed", task=self.task_id)

    def _report_blocker(self, reason: Why) -> None:
        """Report what blocks a task that is not running yet: its registry or its health check."""
        if self._record.state in (TaskState.PREPARING, TaskState.STARTING) and self.status.err != str(reason):
            self._record_state(self._record.state, self.status.message, reason)

    async def _record_end(
        self,
        state: TaskState,
        message: Why,
        err: Why = "",
        node_condition: str = "",
        *,
        container: pb.Container | None = None,
    ) -> None:
        """Record a final state, with the files that the task leaves behind in its writable image mounts."""
        container = self._container.latest if container is None else container
        await self._folders.check_after_exit()
        files, was_unreached = await self._discarded_files(), await self._was_unreached()
        if state in (TaskState.COMPLETE, TaskState.FAILED):
            self._left_files.retain_task_volumes()  # before the report, which may start the next task at once
        self._record_state(
            state, message, err, node_condition, container=container, discarded_files=files, was_unreached=was_unreached
        )

    async def _was_unreached(self) -> bool:
        """Listeners are only polled, so the kernel's count of connections decides whether a conversion is undone."""
        if not has_writable_mount(self.spec) or shows_server(self.status) or is_on_host_network(self._record.accepted):
            return False
        if self._record.state < TaskState.RUNNING:
            return True  # it was in no load balancer, and had no published port
        return not self._has_rebooted and not await self._context.network.was_reached(self.task_id)

    async def _discarded_files(self) -> WrittenFiles | None:
        """Keep, log and return what an ended task has written in its image mounts; None if nothing."""
        has_image_mount = any(mount.type is MountType.IMAGE for mount in mounts_of(self.spec))
        if self._record.state < TaskState.STARTING or not has_image_mount:
            return None
        latest, task = self._container.latest, self._record.accepted.task
        if latest is not None and latest.config.keeps_files and was_stopped_with_service(task):
            return None  # the next task gets them, or else they are kept when the container is removed
        try:
            files = await self._context.runtime.written_files(self.task_id)
        except SwarmError as error:
            files = WrittenFiles(error=error.message)  # the task's end is reported all the same
        if files == WrittenFiles() or not has_writable_image_mount(self.spec):
            return None  # after an error, the container's removal tries again
        log.warning(
            "no later task gets the files that a task wrote in its image mounts",
            task=self.task_id,
            service=self._record.accepted.service_name,
            files=describe_written_files(files),
            kept=files.is_kept,
        )
        return files

    def _record_state(
        self,
        state: TaskState,
        message: Why,
        err: Why = "",
        node_condition: str = "",
        *,
        container: pb.Container | None = None,
        discarded_files: WrittenFiles | None = None,
        was_unreached: bool = False,
    ) -> None:
        """Record a state, with the exit code of `container` (by default the main container)."""
        self._wait.end()
        container = self._container.latest if container is None else container
        self._record.record_state(
            state,
            message,
            err,
            container=container,
            node_condition=node_condition,
            discarded_files=discarded_files,
            was_unreached=was_unreached,
        )
        if state.is_terminal:
            self._end_checks()
            self._finished.set()
