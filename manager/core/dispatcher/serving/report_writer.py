"""Write agents' task status reports to the store: batched, in arrival order, and committed before they are answered."""

import asyncio
from collections import deque
from functools import partial

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.core.dispatcher.prefetch import reported_task_id
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError, Unavailable

log = get_logger(__name__)

QUEUED_MAX = 10_000
"""The maximum number of queued calls. Further calls wait until the queue has space."""

REPORTS_PER_WRITE = 500
"""Reports written before yielding to the event loop, which takes a few milliseconds."""

ANSWERS_PER_YIELD = 100
"""Calls answered before yielding to the event loop. Each wakes a session, which writes to its agent."""

ATTEMPTS = 50
"""How many times reports are applied again after a conflicting write to the same tasks."""

Call = tuple[list[Report], asyncio.Future[None]]
"""The reports of one call, and the future that resolves when they are committed."""


class ReportWriter:
    """Queues status reports, which are written only while `run` is running."""

    def __init__(self, *, store: Store, writer: Writer, clock: Clock) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._waiting: deque[Call] = deque()
        self._in_flight: list[Call] = []
        self._has_work = asyncio.Event()
        self._drained = asyncio.Event()

    async def write(self, reports: list[Report]) -> None:
        """Write reports and return once they are committed. Reports that arrive during a write go into the next one.

        Raises any error of the write, and Unavailable when leadership is lost.
        """
        if not reports:
            return
        while len(self._waiting) >= QUEUED_MAX:
            await self._drained.wait()
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((reports, done))
        self._has_work.set()
        await done

    async def run(self) -> None:
        while True:
            await self._has_work.wait()
            batch = self._in_flight = self._next_batch()
            failure: SwarmError | None = None
            try:
                await self._write([report for reports, _ in batch for report in reports])
            except SwarmError as error:
                log.warning("failed to write task status reports", reason=error.message)
                failure = error
            for number, (_, done) in enumerate(batch, start=1):
                if not done.done():
                    _answer(done, failure)
                if number % ANSWERS_PER_YIELD == 0:
                    await asyncio.sleep(0)

    def close(self) -> None:
        """Fail all waiting calls, because this manager is no longer the leader."""
        for _, done in (*self._in_flight, *self._waiting):
            if not done.done():
                done.set_exception(Unavailable("leadership was lost"))

    def _next_batch(self) -> list[Call]:
        batch, size = [], 0
        while self._waiting and size < REPORTS_PER_WRITE:
            batch.append(self._waiting.popleft())
            size += len(batch[-1][0])
        if not self._waiting:
            self._has_work.clear()
        self._drained.set()
        self._drained = asyncio.Event()
        return batch

    async def _write(self, reports: list[Report]) -> None:
        """Write the changes from the reports, in parts. Reports that conflict with other writes are retried."""
        now = self._clock.now()
        for _ in range(ATTEMPTS):
            plan = fold(self._store.view, reports, now=now)
            if not plan.changes:
                # An empty plan can be trusted only if it comes from an up-to-date snapshot.
                await self._writer.update(partial(fold, reports=reports, now=now), attempts=ATTEMPTS)
                return
            outcome = await self._writer.write_batch(plan.changes)
            if not outcome.conflicted_parts:
                return
            conflicting_ids = {_task_id(change) for part in outcome.conflicted_parts for change in part.changes}
            reports = [report for report in reports if reported_task_id(report.task_id) in conflicting_ids]
        raise outcome.conflicted_parts[0].conflict


def _answer(done: asyncio.Future[None], failure: SwarmError | None) -> None:
    if failure is None:
        done.set_result(None)
    else:
        done.set_exception(failure)


def _task_id(change: Change) -> str:
    assert isinstance(change, Update), "reports only update tasks"
    return change.object.id
