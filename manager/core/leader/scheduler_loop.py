"""The leader's scheduler loop: places tasks that wait for a node.

It follows store events, so the node table and the set of waiting tasks are updated incrementally. A round schedules
some tasks, writes, and processes the resulting events before the next round. Reservations that could not be written are
rolled back. A task that fits nowhere is retried when a node or a node's tasks change.
"""

import asyncio
from collections.abc import Iterable
from functools import partial
from operator import attrgetter

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.core.leader.offload import Offload, run_inline
from pyswarm.manager.core.leader.pending_tasks import PendingTasks
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.store import Commit, Store
from pyswarm.manager.store.watch import Subscription
from pyswarm.manager.store.writer import Writer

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

    async def run(self, _failures: LoopFailures) -> None:
        snapshot, commits = self._store.view_and_watch(
            {"task", "node", "service", "network", "attachment", "volume", "operation"}
        )
        with commits:
            pending = await self._offload(partial(PendingTasks, snapshot), tasks=snapshot.count("task"))
            while True:
                has_written = False if pending.is_done else await self._round(pending)
                if not pending.is_done and not has_written:
                    continue  # after a write, fall through: its event will end the wait below
                await _apply_commits(await commits.next_batch(), pending)
                await _await_rest_of_services(commits, pending)

    async def _round(self, pending: PendingTasks) -> bool:
        """Schedule a batch of tasks and write the placements. Return whether anything was written."""
        changes: list[Change] = []
        while not pending.is_done and len(changes) < TASKS_PER_ROUND:
            snapshot = self._store.view
            tasks = pending.take(TASKS_PER_DECISION, snapshot)
            decide = partial(schedule, snapshot, tasks, now=self._clock.now(), table=pending.table)
            decided = (await self._offload(decide, tasks=len(tasks))).changes
            pending.decided(tasks, decided, snapshot)
            changes += decided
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
