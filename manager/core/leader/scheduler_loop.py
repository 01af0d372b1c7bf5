"""The leader's scheduler loop: places tasks that wait for a node.

It follows store events, so the node table and the set of waiting tasks are updated incrementally. A round schedules
some tasks, writes, and processes the resulting events before the next round. Reservations that could not be written are
rolled back. A task that fits nowhere is retried when a node or a node's tasks change.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from operator import attrgetter

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.failures import (
    RETRY_FAILED_SECONDS,
    LoopFailures,
    Work,
)
from pyswarm.manager.core.leader.offload import Offload, run_inline
from pyswarm.manager.core.leader.pending_tasks import PendingTasks
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit, Store
from pyswarm.manager.store.watch import Subscription
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Task

log = get_logger(__name__)

TASKS_PER_ROUND = 10_000
"""Tasks scheduled before store events are processed again, so that those do not wait long."""

TASKS_PER_DECISION = 2_000
"""Tasks scheduled on one snapshot, which takes a few hundredths of a second."""

EVENTS_PER_YIELD = 200
"""Events processed before yielding to the event loop."""

FILL_SECONDS_MAX = 1.0
"""How long the first tasks of a large service may wait for the others to be created."""

_ID_OF = attrgetter("object.id")
_NODE_OF = attrgetter("object.node_id")
"""Sort keys for the scheduler's changes, which are all task updates."""


class SchedulerLoop:
    def __init__(self, *, store: Store, writer: Writer, clock: Clock, offload: Offload = run_inline) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._offload = offload
        self._failed: list[Task] = []
        """The tasks of services that could not be scheduled."""
        self._retry_at = 0.0
        """When `_failed` are scheduled again, on the event loop's clock."""

    async def run(self, failures: LoopFailures) -> None:
        snapshot, commits = self._store.view_and_watch(
            {"task", "node", "service", "network", "attachment", "volume", "operation", "location"}
        )
        with commits:
            pending = await self._offload(partial(PendingTasks, snapshot), tasks=snapshot.count("task"))
            if commits.waiting:  # a round reads the latest snapshot, which must have no task that the table lacks
                await _apply_commits(await commits.next_batch(), pending)

            while True:
                has_written = False if pending.is_done else await self._round(pending, failures)
                if not pending.is_done and not has_written:
                    continue  # after a write, fall through: its event will end the wait below
                await _apply_commits(await self._next_commits(commits, pending), pending)
                await _await_rest_of_services(commits, pending)

    async def _round(self, pending: PendingTasks, failures: LoopFailures) -> bool:
        """Schedule a batch of tasks and write the placements. Return whether anything was written."""
        changes: list[Change] = []
        while not pending.is_done and len(changes) < TASKS_PER_ROUND:
            snapshot = self._store.view
            tasks = pending.take(TASKS_PER_DECISION, snapshot)
            try:
                changes += await self._schedule(snapshot, tasks, pending)
            except Exception as error:  # noqa: BLE001 - recorded for the service that raises it again, or else here
                failed_count = len(self._failed)
                changes += await self._schedule_each_service(snapshot, tasks, pending, failures)
                if len(self._failed) == failed_count:
                    failures.record(Work(step="batch"), error)
            await asyncio.sleep(0)
        # A refused task may be woken, and decided again, before anything is written. The last decision wins.
        changes = list(dict(zip(map(_ID_OF, changes), changes, strict=True)).values())
        # Group by node: the fewer nodes a Raft entry concerns, the less its indexes and streams cost.
        changes.sort(key=_NODE_OF)
        outcome = await self._writer.write_batch(changes, are_stamped=True)
        for part in outcome.conflicted_parts:
            # A task changed while we decided, and its event will arrive shortly.
            log.debug("placement overtaken", kind=part.conflict.kind, id=part.conflict.id)
            pending.requeue(part.changes)
        if changes:
            log.info("placed", changes=len(changes))
        return bool(changes)

    async def _schedule(self, snapshot: Snapshot, tasks: list[Task], pending: PendingTasks) -> tuple[Change, ...]:
        """Decide where the tasks go. If that raises, none of them stays booked."""
        decide = partial(schedule, snapshot, tasks, now=self._clock.now(), table=pending.table)
        try:
            changes = (await self._offload(decide, tasks=len(tasks))).changes
            pending.decided(tasks, changes, snapshot)
        except Exception:
            pending.table.roll_back(tasks)
            pending.table.addresses.release_unwritten_of({task.id for task in tasks})
            raise
        return changes

    async def _schedule_each_service(
        self, snapshot: Snapshot, tasks: list[Task], pending: PendingTasks, failures: LoopFailures
    ) -> list[Change]:
        by_service: defaultdict[str, list[Task]] = defaultdict(list)
        for task in sorted(tasks, key=lambda task: -_priority(snapshot, task)):
            by_service[task.service_id].append(task)
        changes: list[Change] = []
        for service_id, own_tasks in by_service.items():
            with failures.isolate("service", service_id):
                changes += await self._schedule(snapshot, own_tasks, pending)
                continue
            if not self._failed:
                self._retry_at = asyncio.get_running_loop().time() + RETRY_FAILED_SECONDS
            self._failed += own_tasks
        return changes

    async def _next_commits(self, commits: Subscription, pending: PendingTasks) -> tuple[Commit, ...]:
        """Wait for commits, or until the failed tasks or those with a timed wait are due again."""
        loop_time = asyncio.get_running_loop().time
        delays = [self._retry_at - loop_time()] if self._failed else []
        if (retry_at := pending.next_retry_at) is not None:
            delays.append(retry_at - self._clock.now())
        if not delays:
            return await commits.next_batch()

        if min(delays) > 0:
            with suppress(TimeoutError):
                async with asyncio.timeout(min(delays)):
                    return await commits.next_batch()

        pending.retry_due_tasks(now=self._clock.now())
        if self._failed and loop_time() >= self._retry_at:
            pending.to_schedule.update(dict.fromkeys(task.id for task in self._failed))
            self._failed = []
        return ()


def _priority(snapshot: Snapshot, task: Task) -> int:
    revision = snapshot.revision_of(task)
    return 0 if revision is None else revision.task_template.placement.priority


async def _await_rest_of_services(commits: Subscription, pending: PendingTasks) -> None:
    """Wait while a large service's tasks are being created, so that one round places them all.

    They are written in parts. Placing each part at once would send the nodes a message for almost every task, which
    costs the leader several times as much as placing it.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + FILL_SECONDS_MAX
    while pending.expects_more and now() < deadline:
        try:
            async with asyncio.timeout_at(deadline):
                batch = await commits.next_batch()
        except TimeoutError:
            return
        await _apply_commits(batch, pending)


async def _apply_commits(batch: Iterable[Commit], pending: PendingTasks) -> None:
    events = 0
    for commit in batch:
        pending.apply_commit(commit)
        events += len(commit.events)
        if events >= EVENTS_PER_YIELD:
            events = 0
            await asyncio.sleep(0)
