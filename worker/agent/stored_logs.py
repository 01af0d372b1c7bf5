"""The agent's use of the logs that its runtime stores: search them, and hand them to a manager when the node goes."""

import asyncio
from collections.abc import AsyncIterator
from math import inf
from pathlib import Path
from typing import Final

import grpc.aio

from pyswarm.common import previous_release
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.log import get_logger
from pyswarm.common.rpc.client import ManagerPool
from pyswarm.common.rpc.limits import LOG_HANDOVER_SECONDS
from pyswarm.common.rules.tasks.log_deduplication import with_chunks
from pyswarm.common.rules.tasks.log_search import FOREIGN_LOG_PREFIX, SEARCH_BEGUN, LineSelector
from pyswarm.proto.errors import Reason, SwarmError
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.proto.v1.logs_pb2_grpc import LogBrokerStub, NodeLogsStub
from pyswarm.proto.v1.types_pb2 import LogLines
from pyswarm.worker.agent.log_merging import Emit

log = get_logger(__name__)

_RETRY_SECONDS: Final = 5.0
_RETRY_SECONDS_MAX: Final = 300.0
_PASS_ON_SECONDS: Final = 3600.0
_ERASE_SECONDS: Final = 10.0
_SILENCE_SECONDS_MAX: Final = 30.0
"""A runtime that searches reports its progress every second."""


class StoredLogs:
    def __init__(self, runtime: grpc.aio.Channel, pool: ManagerPool, archive: Path) -> None:
        self.runtime = runtime
        self._pool = pool
        self._archive = archive
        self._is_worker = asyncio.Event()

    def set_role(self, role: Role) -> None:
        (self._is_worker.set if role is Role.WORKER else self._is_worker.clear)()

    async def run(self) -> None:
        """Only managers hold other nodes' logs, so pass them on after a demotion. Runs until cancelled."""
        delay_seconds = _RETRY_SECONDS
        while True:
            await self._is_worker.wait()
            if not any(self._archive.glob(f"{FOREIGN_LOG_PREFIX}*")):
                self._is_worker.clear()
            elif await self.hand_over(only_foreign=True):
                await erase_archive(self.runtime, only_foreign=True)
                delay_seconds = _RETRY_SECONDS
                await asyncio.sleep(delay_seconds)
            else:
                await asyncio.sleep(delay_seconds)
                delay_seconds = min(2 * delay_seconds, _RETRY_SECONDS_MAX)

    async def hand_over(self, *, only_foreign: bool = False) -> bool:
        """Copy the logs to the leader's node, and return whether all of them have arrived."""
        export = NodeLogsStub(self.runtime).ExportLogs(pb.ExportLogsRequest(only_foreign=only_foreign))
        failures: list[SwarmError] = []

        async def messages() -> AsyncIterator[pb.HandOverLogsMessage]:
            try:
                async for message in export:
                    yield pb.HandOverLogsMessage(message=message)
            except SwarmError as error:
                failures.append(error)  # gRPC would only cancel the call
            else:
                yield pb.HandOverLogsMessage(is_complete=not only_foreign)

        try:
            seconds = _PASS_ON_SECONDS if only_foreign else LOG_HANDOVER_SECONDS
            await LogBrokerStub(self._pool.channel()).HandOverLogs(messages(), timeout=seconds)
        except SwarmError as error:
            failures.append(error)
        finally:
            export.cancel()
        if failures:
            log.warning("failed to hand over all logs to a manager", reason=failures[0].message)
        return not failures

    async def erase(self) -> None:
        await erase_archive(self.runtime)


async def erase_archive(runtime: grpc.aio.Channel, *, only_foreign: bool = False) -> None:
    """A failure is only logged: the logs expire anyway."""
    try:
        request = pb.EraseArchiveRequest(only_foreign=only_foreign)
        await NodeLogsStub(runtime).EraseArchive(request, timeout=_ERASE_SECONDS)
    except SwarmError as error:
        log.warning("failed to erase the logs of removed tasks", reason=error.message)


async def search_stored_logs(
    stored: StoredLogs | None, subscription: pb.LogSubscription, emit: Emit
) -> pb.LogOptions | None:
    """Emit the stored lines that a subscription selects. Return the options for reading its tasks then, if any."""
    requested, selection = subscription.options, subscription.selection
    if not subscription.HasField("selection"):
        return requested
    if stored is None:
        return await _without_archive(subscription, emit)

    past, future = pb.LogOptions(), pb.LogOptions()
    past.CopyFrom(requested)
    future.CopyFrom(requested)
    if requested.follow and not selection.only_removed:
        now = SYSTEM_CLOCK.now()
        past.until = min(requested.until or inf, now)
        future.tail, future.since = -1, max(requested.since, now)

    search = NodeLogsStub(stored.runtime).SearchLogs(pb.SearchLogsRequest(selection=selection, options=past))
    messages = aiter(search)
    try:
        # Only the runtime's time counts: `emit` waits for as long as the client does not read.
        while (message := await asyncio.wait_for(anext(messages, None), _SILENCE_SECONDS_MAX)) is not None:
            await emit(message)
    except TimeoutError:
        reason = f"its runtime has not answered for {_SILENCE_SECONDS_MAX:.0f} s"
        await emit(pb.LogMessage(note=f"failed to search its logs: {reason}"))
    except SwarmError as error:
        if previous_release.RUNTIMES_LACK_LOG_ARCHIVE and error.reason == Reason.UNKNOWN_METHOD:
            return await _without_archive(subscription, emit)
        await emit(pb.LogMessage(note=f"failed to search its logs: {error.message}"))
    finally:
        search.cancel()
    await emit(pb.LogMessage(reached=inf))
    return future if requested.follow else None


async def _without_archive(subscription: pb.LogSubscription, emit: Emit) -> pb.LogOptions | None:
    await emit(pb.LogMessage(reached=SEARCH_BEGUN))
    if subscription.task_ids:
        await emit(pb.LogMessage(gap=pb.LogGap(kind=pb.LogGap.NO_ARCHIVE)))
    if subscription.selection.release:
        return None

    options = pb.LogOptions()
    options.CopyFrom(subscription.options)
    if options.follow:
        await emit(pb.LogMessage(reached=inf))
    elif options.text:
        options.tail = -1  # it counts hits, so the client applies it
    return options


def filtered(options: pb.LogOptions, emit: Emit) -> Emit:
    """Return an `emit` that passes on only the lines that the options select."""
    selectors: dict[tuple[str, str], LineSelector] = {}

    async def emit_selected(message: pb.LogMessage) -> None:
        if message.note:
            await emit(message)
            return
        if (key := (message.task_id, message.container)) not in selectors:
            selectors[key] = LineSelector(options.text, ignore_case=options.ignore_case, context=options.context)

        selected = (selectors[key].select(chunk.timestamp, chunk.stream, chunk.data) for chunk in message.pieces)
        if chunks := [LogLines(**excerpt._asdict()) for excerpts in selected for excerpt in excerpts]:
            await emit(with_chunks(message, chunks))

    return emit_selected if options.text else emit
