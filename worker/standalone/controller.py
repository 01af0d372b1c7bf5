"""Reconcile standalone containers after an exit, a boot or a restart delay. `lifecycle.py` chooses the steps.

Any event that may have changed a container schedules a reconciliation, which takes steps until none is due. An idle
container has no asyncio task. User operations are in `containers.py`, which calls this module to run the steps.
"""

import asyncio
import time
from collections.abc import Iterable
from functools import partial

from msgspec.structs import replace

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import Internal, NotFound, SwarmError, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.healthcheck.state import effective
from pyswarm.worker.runtime.client import CREATE_SECONDS, STOP_MARGIN_SECONDS, RuntimeClient
from pyswarm.worker.standalone import lifecycle
from pyswarm.worker.standalone.checks import HealthCheck
from pyswarm.worker.standalone.config import shares_etc_files
from pyswarm.worker.standalone.images import ImageMetadataCache
from pyswarm.worker.standalone.lifecycle import Phase, Step
from pyswarm.worker.standalone.links import link_variables
from pyswarm.worker.standalone.name_resolution import NameResolution
from pyswarm.worker.standalone.networks.attachments import LinkedContainer
from pyswarm.worker.standalone.networks.endpoints import StandaloneNetworks
from pyswarm.worker.standalone.runtime_watch import observed_state_of, refresh
from pyswarm.worker.standalone.shared_namespaces import SharedNamespaces
from pyswarm.worker.standalone.table import Entry, Table

log = get_logger(__name__)

RETRY_SECONDS = 1.0

_FOREVER_SECONDS = 10 * 365 * 86400.0
"""Represents an unlimited grace period."""


class Controller:
    """Background work runs in `tasks`. All methods except `schedule` and `stop` require the container's lock."""

    def __init__(
        self,
        table: Table,
        runtime: RuntimeClient,
        networks: StandaloneNetworks,
        shared: SharedNamespaces,
        clock: Clock,
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._table, self._runtime, self._networks, self._clock, self._tasks = table, runtime, networks, clock, tasks
        self._shared = shared
        self.name_resolution = NameResolution(table, runtime, networks)
        self._images = ImageMetadataCache(runtime)
        self._checks: dict[str, tuple[HealthCheck, asyncio.Task[None]]] = {}
        self.is_ending = False
        """The machine or the worker is shutting down: no further step is taken."""

    def schedule(self, entry: Entry) -> None:
        if not (entry.is_due or entry.is_gone or self.is_ending):
            entry.is_due = True
            self._tasks.create_task(self._reconcile(entry), name=f"reconcile-{entry.id[:12]}")

    async def _reconcile(self, entry: Entry) -> None:
        async with entry.lock:
            entry.is_due = False
            try:
                await self.run_due_steps(entry)
                return
            except (SwarmError, OSError) as error:
                log.warning("failed to reconcile a container; retrying", container=entry.id, reason=str(error))
            except Exception:  # crashing here at each start would stop the node from running its tasks
                log.exception("unexpected error while reconciling a container", container=entry.id)
            self._schedule_later(entry, RETRY_SECONDS)

    def _schedule_later(self, entry: Entry, seconds: float) -> None:
        if entry.timer is not None:
            entry.timer.cancel()
        entry.timer = asyncio.get_running_loop().call_later(seconds, self.schedule, entry)

    async def run_due_steps(self, entry: Entry, *, may_start: bool = True) -> None:
        """Take the steps that are due. Without `may_start`, a start is left to a later reconciliation."""
        while not (entry.is_gone or self.is_ending):
            await refresh(self._runtime, entry)
            state, observed, now = entry.state, entry.observed, self._clock.now()
            match Step.REMOVE if entry.is_lost else lifecycle.next_step(state, observed, now):
                case Step.REST:
                    return
                case Step.WATCH:
                    await self._ensure_health_check(entry)
                    await self.name_resolution.update(entry)
                    return
                case Step.ADOPT:
                    self._table.set_state(entry, lifecycle.started_by_user(state))
                case Step.HANDLE_BOOT:
                    self._table.set_state(entry, lifecycle.after_boot(state, entry.spec, observed))
                case Step.HANDLE_EXIT:
                    await self._handle_exit(entry)
                case Step.START if may_start:
                    await self._start_by_policy(entry)
                case Step.PAUSE | Step.START:
                    self._schedule_later(entry, lifecycle.seconds_to_start(state, now))
                    return
                case Step.REMOVE if (seconds := entry.remove_at - time.monotonic()) > 0:
                    self._schedule_later(entry, seconds)
                    return
                case Step.REMOVE:
                    await self._remove(entry)

    async def run_due_steps_without_delay(self, entry: Entry) -> None:
        """Like `run_due_steps` without a start, but do not leave an automatic removal pending."""
        await self.run_due_steps(entry, may_start=False)
        if entry.remove_at:
            entry.remove_at = 0.0
            await self.run_due_steps(entry, may_start=False)

    # -- starting

    async def start(self, entry: Entry, *, by_policy: bool) -> None:
        """Start a stopped container. On failure, its network is released and the error is raised."""
        if by_policy:
            self._table.set_state(entry, lifecycle.started_by_policy(entry.state))
        else:
            await self._table.set_state_durably(entry, lifecycle.started_by_user(entry.state))
        was_request_sent = False
        try:
            request = await self._join(entry)
            await self.name_resolution.update_linking_containers()
            was_request_sent = True
            stub = self._runtime.stub
            entry.observed = observed_state_of(
                await stub.StartContainerIn(request, timeout=CREATE_SECONDS, wait_for_ready=True)
            )
        except Exception as error:
            entry.is_stale = True
            # If the runtime did not respond, the container may be running. The next reconciliation will find out.
            entry.may_be_starting = was_request_sent and isinstance(error, Unavailable)
            if not entry.may_be_starting:
                await self._leave_networks(entry)
                if not was_request_sent:
                    await self._record_failure(entry, error.message if isinstance(error, SwarmError) else str(error))
                now = self._clock.now()
                self._table.set_state(
                    entry, lifecycle.after_failed_start(entry.state, entry.spec, now=now, by_policy=by_policy)
                )
            if isinstance(error, OSError):
                raise Internal(f"failed to set up networking for container {entry.spec.name}: {error}") from error
            raise

    async def _record_failure(self, entry: Entry, reason: str) -> None:
        """Record the reason for `inspect`, and disconnect the clients that attached for the start."""
        try:
            await self._runtime.stub.NoteFailedStart(pb.NoteFailedStartRequest(id=entry.id, error=reason))
        except SwarmError as error:
            log.warning("failed to record why a container did not start", container=entry.id, reason=error.message)

    async def _start_by_policy(self, entry: Entry) -> None:
        entry.is_started_by_policy = True
        try:
            await self.start(entry, by_policy=True)
        except SwarmError as error:
            log.warning("failed to restart a container", container=entry.id, reason=error.message)
        finally:
            entry.is_started_by_policy = False

    async def _join(self, entry: Entry) -> pb.StartContainerInRequest:
        spec = entry.spec
        image = await self._images.metadata(entry.observed.image_id)
        async with self._shared.reused(entry.id):
            joined = await self._networks.join(entry.id, spec, exposed=image.exposed)
        names = self.name_resolution.at_start(entry, joined)
        return pb.StartContainerInRequest(
            id=entry.id,
            network_namespace=joined.namespace,
            network_owner=joined.shares_with if shares_etc_files(spec) else "",
            dns_servers=names.dns_servers,
            extra_hosts=names.extra_hosts,
            machines_resolver=names.machines_resolver,
            has_health_check=effective(spec.container_spec.healthcheck, image.healthcheck, image.shell) is not None,
            link_env=[line for link in joined.linked for line in await self._link_env(link, spec.name)],
        )

    async def _link_env(self, link: LinkedContainer, own_name: str) -> Iterable[str]:
        other = self._table.find(link.id)
        # Not `other.observed`: a worker that has just started may not have refreshed it yet.
        container = await self._runtime.stub.GetContainer(pb.ContainerId(id=link.id))
        image = await self._images.metadata(container.image_id)
        return link_variables(
            link.alias, own_name=own_name, other=other.spec, address=link.address, image_env=image.env,
            image_ports=image.exposed,
        )  # fmt: skip

    async def _ensure_health_check(self, entry: Entry) -> None:
        if entry.id not in self._checks:
            image = await self._images.metadata(entry.observed.image_id)
            config = effective(entry.spec.container_spec.healthcheck, image.healthcheck, image.shell)
            if config is None:
                return
            open_socket = partial(self._networks.probe_socket, entry.id)
            check = HealthCheck(self._runtime, self._clock, entry.id, config, entry.observed, open_socket)
            if not entry.observed.health:
                await check.report()
            self._checks[entry.id] = (check, self._tasks.create_task(check.run(), name=f"check-{entry.id[:12]}"))
        elif not entry.observed.health:
            await self._checks[entry.id][0].report()  # a restarted runtime has lost the health status

    # -- ending

    async def stop(self, entry: Entry, grace_seconds: float | None = None, signal: str = "") -> None:
        """Stop a container and return when it has exited. `grace_seconds` defaults to the container's own."""
        grace = entry.spec.container_spec.stop_grace_period_seconds if grace_seconds is None else grace_seconds
        grace = min(grace, _FOREVER_SECONDS) if grace >= 0 else _FOREVER_SECONDS
        request = pb.StopContainerRequest(id=entry.id, grace_seconds=grace, signal=signal)
        try:
            await self._runtime.stub.StopContainer(request, timeout=grace + 2 * STOP_MARGIN_SECONDS)
        except NotFound:
            entry.is_lost = True
        entry.is_stale = True

    async def _handle_exit(self, entry: Entry) -> None:
        await self._release(entry)
        is_restarted = entry.pending_restarts > 0
        new_state = lifecycle.after_exit(
            entry.state, entry.spec, entry.observed, now=self._clock.now(), is_restarted=is_restarted
        )
        if new_state.phase is Phase.REMOVING and not (new_state.is_stopped or entry.exits or entry.removals):
            entry.remove_at = time.monotonic() + lifecycle.REMOVAL_DELAY_SECONDS
        if new_state.is_stopped and not entry.state.is_stopped:
            await self._table.set_state_durably(entry, new_state)
        else:
            self._table.set_state(entry, new_state)
        wake_waiters(entry.exits, entry.observed.exit_code)

    async def _release(self, entry: Entry) -> None:
        if (check := self._checks.pop(entry.id, None)) is not None:
            check[1].cancel()
        await self._leave_networks(entry)

    async def _leave_networks(self, entry: Entry) -> None:
        await self._shared.keep_if_shared(entry.id)
        await self._networks.leave(entry.id)
        self._shared.release_unused()
        self.name_resolution.forget(entry)
        await self.name_resolution.update_linking_containers()

    async def _remove(self, entry: Entry) -> None:
        if entry.observed.is_running and not entry.is_lost:
            await self.stop(entry, 0.0, "SIGKILL")
            await refresh(self._runtime, entry)
        await self._release(entry)
        if not entry.is_lost:
            request = pb.RemoveContainerRequest(id=entry.id, force=True, with_volumes=entry.state.with_volumes)
            try:
                await self._runtime.stub.RemoveContainer(request, timeout=CREATE_SECONDS, wait_for_ready=True)
            except NotFound:
                log.debug("the container was already removed", container=entry.id)
        if entry.timer is not None:
            entry.timer.cancel()
        self._table.drop(entry)
        wake_waiters((*entry.exits, *entry.removals), entry.observed.exit_code)

    async def end_all(self) -> None:
        """Stop every container within its grace period, for machine shutdown."""
        self.is_ending = True
        async with asyncio.TaskGroup() as group:
            for entry in self._table:
                group.create_task(self._stop_for_shutdown(entry), name=f"end-{entry.id[:12]}")

    async def _stop_for_shutdown(self, entry: Entry) -> None:
        try:
            async with entry.lock:
                await refresh(self._runtime, entry)
                if entry.state.phase is not Phase.UP or not entry.observed.is_running:
                    return
                is_stopped = entry.state.is_stopped or entry.observed.was_stopped
                await self._table.set_state_durably(
                    entry, replace(entry.state, phase=Phase.DOWN, is_stopped=is_stopped)
                )
            await self.stop(entry)
        except SwarmError as error:
            log.warning(
                "failed to stop a container at shutdown; leaving it to the runtime",
                container=entry.id,
                reason=error.message,
            )


def wake_waiters(waiters: Iterable[asyncio.Future[int]], exit_code: int) -> None:
    for future in waiters:
        if not future.done():
            future.set_result(exit_code)
