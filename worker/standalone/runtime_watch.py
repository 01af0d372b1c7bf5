"""Track the state of standalone containers in the runtime, regardless of who changed them.

The watch only indicates what to check. Its events and the responses to the worker's own calls may overtake each other,
so an event is trusted only for the known run; for any other run the runtime is queried.
"""

import asyncio
from collections.abc import Callable

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.runtime.client import RuntimeClient
from pyswarm.worker.standalone.lifecycle import ObservedState, Phase
from pyswarm.worker.standalone.table import Entry, Table

log = get_logger(__name__)

RETRY_SECONDS = 0.2


def observed_state_of(container: pb.Container) -> ObservedState:
    return ObservedState(
        is_running=container.state in (pb.CONTAINER_RUNNING, pb.CONTAINER_PAUSED) and not container.removed,
        started_at=container.started_at,
        finished_at=container.finished_at,
        exit_code=container.exit_code,
        was_stopped=container.was_stopped,
        image_id=container.image_id,
        health=container.health.status,
        failing_streak=container.health.failing_streak,
    )


async def watch_containers(runtime: RuntimeClient, table: Table, schedule: Callable[[Entry], None]) -> None:
    """Schedule a reconciliation for each container that may have changed, until cancelled."""
    while True:
        try:
            # A watch misses containers removed before it began. After its first event, it misses none.
            await _mark_missing_stale(runtime, table, schedule)
            is_first = True
            async for container in runtime.watch():
                if is_first:
                    is_first = False
                    await _mark_missing_stale(runtime, table, schedule)
                if (entry := table.by_id.get(container.id)) is not None:
                    entry.latest_event, entry.is_lost = observed_state_of(container), entry.is_lost or container.removed
                    schedule(entry)
        except Unavailable as error:
            log.warning("lost the connection to the runtime; reconnecting", reason=error.message)
        await asyncio.sleep(RETRY_SECONDS)


async def refresh(runtime: RuntimeClient, entry: Entry) -> None:
    """Update `entry.observed`; requires its lock. Raises Unavailable."""
    event, entry.latest_event = entry.latest_event, None
    if event is not None:
        if entry.is_lost or (entry.observed.is_running and event.started_at == entry.observed.started_at):
            entry.observed = event
        elif event.started_at != entry.observed.started_at:
            entry.is_stale = True
    if entry.is_stale and not entry.is_lost:
        # Reset before the call, whose response does not cover changes that happen meanwhile.
        entry.is_stale = False
        try:
            request = pb.ContainerId(id=entry.id)
            entry.observed = observed_state_of(await runtime.stub.GetContainer(request, wait_for_ready=True))
            if entry.may_be_starting and entry.state.phase is Phase.UP and not entry.observed.is_running:
                entry.observed = observed_state_of(await runtime.stub.GetContainerInTurn(request, wait_for_ready=True))
            entry.may_be_starting = False
        except NotFound:
            entry.is_lost = True
        except BaseException:
            entry.is_stale = True
            raise


async def _mark_missing_stale(runtime: RuntimeClient, table: Table, schedule: Callable[[Entry], None]) -> None:
    existing = {container.id for container in await runtime.containers()}
    for entry in list(table.by_id.values()):
        if entry.id not in existing:
            entry.is_stale = True
            schedule(entry)
