"""Reconcile standalone containers after an exit, a boot or a restart delay. `lifecycle.py` chooses the steps.

Any event that may have changed a container schedules a reconciliation, which takes steps until none is due. An idle
container has no asyncio task. User operations are in `containers.py`, which also takes its steps here.
"""

import asyncio
from collections.abc import Iterable
from functools import partial

from msgspec.structs import replace

from pyswarm.proto.clock import Clock
from pyswarm.proto.codec.name_servers import OWN_RESOLVER
from pyswarm.proto.errors import Internal, NotFound, SwarmError, Unavailable
from pyswarm.proto.log import get_logger
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.health import effective
from pyswarm.worker.local import life
from pyswarm.worker.local.checks import Check
from pyswarm.worker.local.config import hosts_of
from pyswarm.worker.local.following import refresh, seen_in
from pyswarm.worker.local.images import Images
from pyswarm.worker.local.life import Phase, Step
from pyswarm.worker.local.links import link_variables
from pyswarm.worker.local.networks.own_networks import OwnNetworks
from pyswarm.worker.local.networks.seating import Linked
from pyswarm.worker.local.table import Entry, Table
from pyswarm.worker.runtime.client import CREATE_SECONDS, STOP_MARGIN_SECONDS, RuntimeClient

log = get_logger(__name__)

RETRY_SECONDS = 1.0

_WITHOUT_END_SECONDS = 10 * 365 * 86400.0
"""Represents an unlimited grace period."""


class Controller:
    """`tasks` owns its background work. All methods except `schedule` and `stop` require the container's lock."""

    def __init__(
        self, table: Table, runtime: RuntimeClient, networks: OwnNetworks, clock: Clock, tasks: asyncio.TaskGroup
    ) -> None:
        self._table, self._runtime, self._networks, self._clock, self._tasks = table, runtime, networks, clock, tasks
        self._images = Images(runtime)
        self._checks: dict[str, tuple[Check, asyncio.Task[None]]] = {}
        self.is_ending = False
        """The machine or the worker is shutting down: no further step is taken."""

    def look_at(self, entry: Entry) -> None:
        if not (entry.is_due or entry.is_gone or self.is_ending):
            entry.is_due = True
            self._tasks.create_task(self._look(entry), name=f"own-{entry.id[:12]}")

    async def _look(self, entry: Entry) -> None:
        async with entry.turn:
            entry.is_due = False
            try:
                await self.settle(entry)
                return
            except (SwarmError, OSError) as error:
                log.warning("failed to reconcile a container; retrying", container=entry.id, reason=str(error))
            except Exception:  # a worker that ended here at each start would cost the node its tasks
                log.exception("unexpected error while reconciling a container", container=entry.id)
            self._look_later(entry, RETRY_SECONDS)

    def _look_later(self, entry: Entry, seconds: float) -> None:
        if entry.timer is not None:
            entry.timer.cancel()
        entry.timer = asyncio.get_running_loop().call_later(seconds, self.look_at, entry)

    async def settle(self, entry: Entry, *, may_start: bool = True) -> None:
        """Take the steps that are due. Without `may_start`, a start is left to a later reconciliation."""
        while not (entry.is_gone or self.is_ending):
            await refresh(self._runtime, entry)
            standing, seen, now = entry.standing, entry.seen, self._clock.now()
            match Step.REMOVE if entry.is_lost else life.next_step(standing, seen, now):
                case Step.REST:
                    return
                case Step.WATCH:
                    await self._have_checked(entry)
                    return
                case Step.ADOPT:
                    self._table.note(entry, life.started_by_hand(standing))
                case Step.JUDGE_BOOT:
                    self._table.note(entry, life.after_boot(standing, entry.spec, seen))
                case Step.JUDGE_END:
                    await self._judge_end(entry)
                case Step.START if may_start:
                    await self._start_by_policy(entry)
                case Step.PAUSE | Step.START:
                    self._look_later(entry, life.seconds_to_start(standing, now))
                    return
                case Step.REMOVE:
                    await self._remove(entry)

    # -- starting

    async def start(self, entry: Entry, *, by_policy: bool) -> None:
        """Start a stopped container. On failure, its network is released and the error is raised."""
        if by_policy:
            self._table.note(entry, life.started_by_policy(entry.standing))
        else:
            await self._table.note_for_good(entry, life.started_by_hand(entry.standing))
        is_asked = False
        try:
            request = await self._join(entry)
            is_asked = True
            stub = self._runtime.stub
            entry.seen = seen_in(await stub.StartContainerIn(request, timeout=CREATE_SECONDS, wait_for_ready=True))
        except Exception as error:
            entry.is_doubted = True
            # Without a response from the runtime it may be running; the next reconciliation finds out.
            entry.may_be_starting = is_asked and isinstance(error, Unavailable)
            if not entry.may_be_starting:
                await self._networks.leave(entry.id)
                if not is_asked:
                    await self._note_failure(entry, error.message if isinstance(error, SwarmError) else str(error))
                now = self._clock.now()
                self._table.note(
                    entry, life.after_failed_start(entry.standing, entry.spec, now=now, by_policy=by_policy)
                )
            if isinstance(error, OSError):
                raise Internal(f"container {entry.spec.name} cannot have its network: {error}") from error
            raise

    async def _note_failure(self, entry: Entry, reason: str) -> None:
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
            log.warning("a container could not be started again", container=entry.id, reason=error.message)
        finally:
            entry.is_started_by_policy = False

    async def _join(self, entry: Entry) -> pb.StartContainerInRequest:
        spec = entry.spec
        image = await self._images.facts(entry.seen.image_id)
        joined = await self._networks.join(entry.id, spec, exposed=image.exposed)
        hosts = hosts_of(spec, entry.kept.hostname, address=joined.address, gateway=joined.gateway)
        return pb.StartContainerInRequest(
            id=entry.id,
            network_namespace=joined.namespace,
            # The node's DNS server forwards unknown names to the container's own DNS servers.
            dns_servers=(OWN_RESOLVER,) if joined.has_names else spec.container_spec.dns_servers,
            extra_hosts=(*hosts, *joined.hosts),
            machines_resolver=joined.gateway,
            link_env=[line for each in joined.linked for line in await self._told_by(each, spec.name)],
        )

    async def _told_by(self, link: Linked, own_name: str) -> Iterable[str]:
        other = self._table.find(link.id)
        # Not `other.observed`: a worker that has just started may not have refreshed it yet.
        found = await self._runtime.stub.GetContainer(pb.ContainerId(id=link.id))
        image = await self._images.facts(found.image_id)
        return link_variables(
            link.alias, own_name=own_name, other=other.spec, address=link.address, image_env=image.env,
            image_ports=image.exposed,
        )  # fmt: skip

    async def _have_checked(self, entry: Entry) -> None:
        if entry.id not in self._checks:
            image = await self._images.facts(entry.seen.image_id)
            config = effective(entry.spec.container_spec.healthcheck, image.healthcheck, image.shell)
            if config is None:
                return
            way = partial(self._networks.way_to, entry.id)
            check = Check(self._runtime, self._clock, entry.id, config, entry.seen, way)
            if not entry.seen.health:
                await check.report()
            self._checks[entry.id] = (check, self._tasks.create_task(check.run(), name=f"check-{entry.id[:12]}"))
        elif not entry.seen.health:
            await self._checks[entry.id][0].report()  # a runtime that was restarted has forgotten it

    # -- ending

    async def stop(self, entry: Entry, grace_seconds: float | None = None, signal: str = "") -> None:
        """Stop a container and return when it has exited. `grace_seconds` defaults to the container's own."""
        grace = entry.spec.container_spec.stop_grace_period_seconds if grace_seconds is None else grace_seconds
        grace = min(grace, _WITHOUT_END_SECONDS) if grace >= 0 else _WITHOUT_END_SECONDS
        request = pb.StopContainerRequest(id=entry.id, grace_seconds=grace, signal=signal)
        try:
            await self._runtime.stub.StopContainer(request, timeout=grace + 2 * STOP_MARGIN_SECONDS)
        except NotFound:
            entry.is_lost = True
        entry.is_doubted = True

    async def _judge_end(self, entry: Entry) -> None:
        await self._release(entry)
        is_restarted = entry.restarts_asked > 0
        after = life.after_end(entry.standing, entry.spec, entry.seen, now=self._clock.now(), is_restarted=is_restarted)
        if after.is_stopped and not entry.standing.is_stopped:
            await self._table.note_for_good(entry, after)
        else:
            self._table.note(entry, after)
        tell(entry.exits, entry.seen.exit_code)

    async def _release(self, entry: Entry) -> None:
        if (checked := self._checks.pop(entry.id, None)) is not None:
            checked[1].cancel()
        await self._networks.leave(entry.id)

    async def _remove(self, entry: Entry) -> None:
        if entry.seen.runs and not entry.is_lost:
            await self._kill(entry)
        await self._release(entry)
        if not entry.is_lost:
            request = pb.RemoveContainerRequest(id=entry.id, force=True, with_volumes=entry.standing.with_volumes)
            try:
                await self._runtime.stub.RemoveContainer(request, timeout=CREATE_SECONDS, wait_for_ready=True)
            except NotFound:
                log.debug("the container was already removed", container=entry.id)
        if entry.timer is not None:
            entry.timer.cancel()
        self._table.drop(entry)
        tell((*entry.exits, *entry.removals), entry.seen.exit_code)

    async def _kill(self, entry: Entry) -> None:
        await self.stop(entry, 0.0, "SIGKILL")
        await refresh(self._runtime, entry)

    async def end_all(self) -> None:
        """Stop every container, each within its grace period: the machine goes down."""
        self.is_ending = True
        async with asyncio.TaskGroup() as group:
            for entry in self._table:
                group.create_task(self._end(entry), name=f"end-{entry.id[:12]}")

    async def _end(self, entry: Entry) -> None:
        try:
            async with entry.turn:
                await refresh(self._runtime, entry)
                if entry.standing.phase is not Phase.UP or not entry.seen.runs:
                    return
                is_stopped = entry.standing.is_stopped or entry.seen.was_stopped
                await self._table.note_for_good(entry, replace(entry.standing, phase=Phase.DOWN, is_stopped=is_stopped))
            await self.stop(entry)
        except SwarmError as error:
            log.warning(
                "failed to stop a container at shutdown; leaving it to the runtime",
                container=entry.id,
                reason=error.message,
            )


def tell(waiting: Iterable[asyncio.Future[int]], exit_code: int) -> None:
    """Wake the callers that wait for a container."""
    for future in waiting:
        if not future.done():
            future.set_result(exit_code)
