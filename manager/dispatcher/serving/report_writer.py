"""Write what agents report of their tasks: together, in the order in which it came, committed before it is answered."""

import asyncio
from collections import deque
from functools import partial

from pyswarm.manager.dispatcher.data_paths import knows_networks
from pyswarm.manager.dispatcher.reports import Report, fold
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.clock import Clock
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.log import get_logger

log = get_logger(__name__)

QUEUED_MAX = 10_000
"""Calls whose reports may wait to be written; those of further ones are taken when there is room."""

REPORTS_PER_WRITE = 500
"""Reports folded and written before others get their turn: some milliseconds."""

ANSWERED_IN_A_TURN = 100
"""Calls answered before others get their turn: each wakes a session, which writes to its agent."""

ATTEMPTS = 50
"""How often reports are folded anew because others changed the same tasks."""

Call = tuple[list[Report], asyncio.Future[None]]
"""The reports of one call, and what tells that they are committed."""


class ReportWriter:
    """Works while `run` does."""

    def __init__(self, *, store: Store, writer: Writer, clock: Clock) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._waiting: deque[Call] = deque()
        self._under_way: list[Call] = []
        self._came = asyncio.Event()
        self._drained = asyncio.Event()
        self._shut: dict[str, Report] = {}
        """By task: its last report, while that says that it is shut and not all managers could read that."""

    async def write(self, reports: list[Report]) -> None:
        """Have reports written; returns once they are committed. What comes during a write goes into the next.

        Raises whatever the write met, and Unavailable when this manager leads no longer.
        """
        if not reports:
            return
        while len(self._waiting) >= QUEUED_MAX:
            await self._drained.wait()
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((reports, done))
        self._came.set()
        await done

    def look_again(self) -> None:
        """The cluster's format may have been raised."""
        if self._shut:
            self._came.set()

    async def run(self) -> None:
        """Write until cancelled."""
        while True:
            await self._came.wait()
            batch = self._under_way = self._next_batch()
            failure: SwarmError | None = None
            try:
                await self._write([report for reports, _ in batch for report in reports])
            except SwarmError as error:
                log.warning("status reports could not be written", reason=error.message)
                failure = error
            for number, (_, done) in enumerate(batch, start=1):
                if not done.done():
                    _answer(done, failure)
                if number % ANSWERED_IN_A_TURN == 0:
                    await asyncio.sleep(0)

    def close(self) -> None:
        """Tell everybody who waits that nothing more is written here."""
        for _, done in (*self._under_way, *self._waiting):
            if not done.done():
                done.set_exception(Unavailable("leadership was lost"))

    def _next_batch(self) -> list[Call]:
        batch, size = [], 0
        while self._waiting and size < REPORTS_PER_WRITE:
            batch.append(self._waiting.popleft())
            size += len(batch[-1][0])
        if not self._waiting:
            self._came.clear()
        self._drained.set()
        self._drained = asyncio.Event()
        return batch

    async def _write(self, reports: list[Report]) -> None:
        """Write what the reports change, in parts; what others changed meanwhile is folded anew."""
        now = self._clock.now()
        if not knows_networks(self._store.view):
            self._keep_shut(reports)
        elif self._shut:
            reports, self._shut = [*self._shut.values(), *reports], {}
        if not reports:
            return
        for _ in range(ATTEMPTS):
            plan = fold(self._store.view, reports, now=now)
            if not plan.changes:
                # That there is nothing to write is only believed of a view that is up to date.
                await self._writer.update(partial(fold, reports=reports, now=now), attempts=ATTEMPTS)
                return
            outcome = await self._writer.write_batch(plan.changes)
            if not outcome.overtaken:
                return
            overtaken = {_task_id(change) for part in outcome.overtaken for change in part.changes}
            reports = [report for report in reports if report.task_id in overtaken]
        raise outcome.overtaken[0].conflict

    def _keep_shut(self, reports: list[Report]) -> None:
        for report in reports:
            task = self._store.view.task(report.task_id)
            if task is None or task.node_id != report.node_id:
                continue
            if report.status.is_shut and not report.status.state.is_terminal:
                self._shut[task.id] = report
            else:
                self._shut.pop(task.id, None)


def _answer(done: asyncio.Future[None], failure: SwarmError | None) -> None:
    if failure is None:
        done.set_result(None)
    else:
        done.set_exception(failure)


def _task_id(change: Change) -> str:
    assert isinstance(change, Update), "reports only update tasks"
    return change.object.id
