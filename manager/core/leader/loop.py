"""The leader's reconciliation loop. leadership.py lists the loops that act on services and tasks.

Commits mark keys as dirty. A pass takes a snapshot, runs the pure deciders for each dirty key, and writes their plans.
The loop is level-triggered: only the object that an event refers to matters, so missed and duplicate events are
harmless. Times at which a decision may change without a write are returned as `recheck_at` and share one timer.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import chain

from msgspec.structs import replace

from pyswarm.common.clock import RECHECK_SECONDS, Clock, JumpDetector
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.leader.dirty import DirtySet
from pyswarm.manager.core.leader.failures import RETRY_FAILED_SECONDS, LoopFailures
from pyswarm.manager.core.leader.offload import Offload
from pyswarm.manager.core.leader.steps import log_decision
from pyswarm.manager.core.orchestrator.moves.overcommit import evict_overcommitted
from pyswarm.manager.core.orchestrator.reaper import reap
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.orchestrator.revalidate import Revalidator, by_slot, first_part
from pyswarm.manager.core.orchestrator.steady_state import is_steady
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.store.batch import parts
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.watch import Subscription
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import VersionTooOld
from pyswarm.proto.model.objects import Task

log = get_logger(__name__)

NODES_PER_YIELD = 50
"""Nodes checked before yielding to the event loop."""

EVENTS_PER_YIELD = 200
"""Events processed before yielding to the event loop. Thousands may have arrived during a long decision."""

TASKS_PER_YIELD = 500
"""Tasks processed by reconciliation before yielding to the event loop: a few milliseconds."""

TASKS_PER_SERVICE = 5
"""A decision's fixed overhead, counted in tasks, so that thousands of empty services also make the loop yield."""

PAUSE_SECONDS_MAX = 0.5
"""After a round of decisions the loop pauses as long as they took, up to this limit. Changes that arrive meanwhile are
decided together, and decisions use at most half of the event loop.
"""

SPENT_SECONDS_MAX = 0.1
"""The maximum that one decision adds to the pause. A longer decision runs in a thread and delays only its service."""

POSTPONE_FACTOR = 2.0
POSTPONE_SECONDS_MAX = 2.0
"""After a long decision, its service is postponed by `POSTPONE_FACTOR` times the decision's duration, up to this limit.
The thread competes with the event loop for the GIL, and during an update of 10,000 replicas the service is dirty again
before each decision has ended.
"""

PAUSE_SECONDS_MIN = 0.01
"""No pause after a shorter round, so that small services are reconciled immediately."""


class LeaderLoop:
    """Reconciles and reaps while this manager leads. scheduler_loop.py places tasks; roles.py changes roles."""

    _failures: LoopFailures

    def __init__(
        self, *, store: Store, writer: Writer, clock: Clock, entropy: Entropy, offload: Offload, hooks: Sequence[Hooks]
    ) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._entropy = entropy
        self._offload = offload
        self._hooks = hooks
        self._spent_seconds = 0.0
        """The time that this round's decisions have taken so far."""
        self._tasks_since_yield = 0
        self._postponed_until: dict[str, float] = {}
        """By service, on the monotonic clock."""

    async def run(self, failures: LoopFailures) -> None:
        self._failures = failures
        dirty, jumps = DirtySet(), JumpDetector(self._clock)
        snapshot, commits = self._store.view_and_watch(
            ("service", "task", "node", "revision", "scale", "volume", "operation", "cluster", "location", "stack")
        )
        with commits:
            await self._offload(partial(dirty.mark_all, snapshot), tasks=snapshot.count("task"))
            while True:
                # After a clock jump, every recheck that was planned by the old time is due.
                dirty.mark_due(math.inf if jumps.has_jumped() else self._clock.now())
                if dirty:
                    await self._decide(dirty, commits)
                    await self._pause()
                recheck_at = dirty.next_recheck_at()
                wait = None if recheck_at is None else min(max(0.0, recheck_at - self._clock.now()), RECHECK_SECONDS)
                await _consume_commits(commits, dirty, wait_seconds=0 if dirty else wait)

    async def _pause(self) -> None:
        spent, self._spent_seconds = self._spent_seconds, 0.0
        if spent > PAUSE_SECONDS_MIN:
            await asyncio.sleep(min(spent, PAUSE_SECONDS_MAX))

    async def _decide(self, dirty: DirtySet, commits: Subscription) -> None:
        """Make one round of decisions; each write marks what it touched, so rounds go on until nothing changes."""
        # Small services do not wait for the writes of large ones.
        size = self._store.view.count_of_service
        services, dirty.services = sorted(dirty.services, key=lambda id: (size(id), id)), set()
        for service_id in services:
            if (seconds_left := self._postponed_until.get(service_id, -math.inf) - self._clock.monotonic()) > 0:
                dirty.recheck_at[service_id] = self._clock.now() + seconds_left
                continue
            between_parts = partial(self._decide_small, dirty, commits, service_id)
            await self._decide_service(service_id, dirty, between_parts)
        nodes, dirty.nodes = sorted(dirty.nodes), set()
        for number, node_id in enumerate(nodes):
            await self._decide_node(node_id, dirty)
            if number % NODES_PER_YIELD == NODES_PER_YIELD - 1:
                await asyncio.sleep(0)  # a new leader checks all nodes, and other work must run meanwhile

    async def _decide_small(self, dirty: DirtySet, commits: Subscription, large_id: str) -> None:
        """Reconcile small services between the parts of a large service's plan, which may have hundreds of parts."""
        await _consume_commits(commits, dirty, wait_seconds=0)
        dirty.mark_due(self._clock.now())
        snapshot = self._store.view
        small = [id for id in dirty.services if id != large_id and _estimated_tasks(snapshot, id) <= TASKS_PER_YIELD]
        dirty.services.difference_update(small)
        for service_id in sorted(small):
            await self._decide_service(service_id, dirty)

    async def _decide_service(
        self, service_id: str, dirty: DirtySet, between_parts: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Reconcile a service and write the plan. `between_parts` is called between the writes of the plan's parts."""
        if self._tasks_since_yield >= TASKS_PER_YIELD:
            self._tasks_since_yield = 0
            await asyncio.sleep(0)  # heartbeats and API requests must not wait for all services
        snapshot, started_at = self._store.view, self._clock.monotonic()
        self._tasks_since_yield += snapshot.count_of_service(service_id) + TASKS_PER_SERVICE
        with self._failures.isolate("service", service_id):
            decide = partial(self._plan_service, snapshot, service_id, dirty)
            plan = await self._offload(decide, tasks=_estimated_tasks(snapshot, service_id))
            self._count_decision(service_id, started_at)
            if await self._write_revalidated(plan, service_id, snapshot, between_parts) < len(plan.changes):
                # The store changed while we decided. Its event may not mark the service as dirty, so do that here.
                dirty.services.add(service_id)
            return
        dirty.recheck_at[service_id] = self._clock.now() + RETRY_FAILED_SECONDS

    def _count_decision(self, service_id: str, started_at: float) -> None:
        ended = self._clock.monotonic()
        seconds = ended - started_at
        self._spent_seconds += min(seconds, SPENT_SECONDS_MAX)
        if seconds > SPENT_SECONDS_MAX:
            self._postponed_until[service_id] = ended + min(POSTPONE_FACTOR * seconds, POSTPONE_SECONDS_MAX)
        else:
            self._postponed_until.pop(service_id, None)

    async def _write_revalidated(
        self, plan: Plan, service_id: str, snapshot: Snapshot, between_parts: Callable[[], Awaitable[None]] | None
    ) -> int:
        """Write the still valid changes of a plan that was made on `snapshot`. Return how many were written."""
        own_writes: set[tuple[str, int]] = set()
        written = 0
        revalidator = Revalidator(service_id, snapshot)
        rest = self._still_valid(plan.changes, revalidator, own_writes)
        while rest:
            # A rolled-back service and its revision come first, and must be written together.
            part = first_part(rest, service_id, snapshot)
            valid = self._still_valid(part, revalidator, own_writes)
            if len(valid) < len(part):
                # If no change in a part is valid, the later parts may be stale too, e.g. if the service changed.
                rest = (*valid, *rest[len(part) :]) if valid else self._still_valid(rest, revalidator, own_writes)
                continue
            try:
                version = await self._writer.write(valid)
            except Conflict as conflict:
                log.debug("decision overtaken", kind=conflict.kind, id=conflict.id)
                if self._still_valid(part, revalidator, own_writes) == valid:
                    break  # the conflict is not in a slot, so the whole service is decided again
            else:
                own_writes.update((change.object.id, version) for change in part if isinstance(change, Create | Update))
                written += len(part)
                rest = rest[len(part) :]
                if rest and between_parts is not None:
                    await between_parts()
        if written and plan.why:
            log.info("decided", subject=service_id, changes=written, why=plan.why[:300])
        return written

    def _still_valid(
        self, changes: tuple[Change, ...], revalidator: Revalidator, own_writes: Collection[tuple[str, int]]
    ) -> tuple[Change, ...]:
        # Runs on the event loop: what a thread validates may have changed again by the time it is written. The snapshot
        # is taken before the history is read, so the history may show too many changes but never too few.
        current = self._store.view
        if current.version != revalidator.version:
            written: Iterable[object]
            try:
                commits = self._store.history_after(revalidator.version)
            except VersionTooOld:
                written = chain.from_iterable(
                    view.tasks_of_service(revalidator.service_id) for view in (revalidator.then, current)
                )
            else:
                written = (event.object for commit in commits for event in commit.events if event.kind == "task")
            tasks = (object for object in written if isinstance(object, Task))
            revalidator.note(tasks, version=current.version)
        return revalidator.still_valid(changes, current, own_writes)

    def _plan_service(self, snapshot: Snapshot, service_id: str, dirty: DirtySet) -> Plan:
        service = snapshot.service(service_id)
        now = self._clock.now()
        plan = Plan()
        dirty.steady.discard(service_id)
        if service is not None and is_steady(snapshot, service):
            dirty.steady.add(service_id)
        elif service is not None:
            plan = reconcile(snapshot, service, now=now, new_id=self._entropy.new_id, hooks=self._hooks)
        if not plan.changes:
            plan = plan + reap(snapshot, service_id, now=now)
        if plan.recheck_at is None:
            dirty.recheck_at.pop(service_id, None)
        else:
            dirty.recheck_at[service_id] = plan.recheck_at
        return replace(plan, changes=by_slot(plan.changes, service_id, snapshot))

    async def _decide_node(self, node_id: str, dirty: DirtySet) -> None:
        snapshot, started_at = self._store.view, self._clock.monotonic()
        node = snapshot.node(node_id)
        plan = Plan()
        if node is not None:
            with self._failures.isolate("node", node_id):
                plan = evict_overcommitted(snapshot, node, now=self._clock.now())
        self._spent_seconds += self._clock.monotonic() - started_at
        for part in parts(plan.changes):
            try:
                await self._writer.write(part)
            except Conflict as conflict:
                log.debug("decision overtaken", kind=conflict.kind, id=conflict.id)
                dirty.nodes.add(node_id)
                return
        log_decision(plan, subject=node_id)


async def _consume_commits(commits: Subscription, dirty: DirtySet, *, wait_seconds: float | None) -> None:
    """Mark the objects in the next commits as dirty, if any arrive within `wait_seconds`; None waits forever."""
    try:
        async with asyncio.timeout(wait_seconds):
            batch = await commits.next_batch()
    except TimeoutError:
        return
    events = 0
    for commit in batch:
        dirty.mark_commit(commit)
        events += len(commit.events)
        if events >= EVENTS_PER_YIELD:
            events = 0
            await asyncio.sleep(0)


def _estimated_tasks(snapshot: Snapshot, service_id: str) -> int:
    """Estimate how many tasks a decision on a service examines or creates. A new service has none yet."""
    existing, service = snapshot.count_of_service(service_id), snapshot.service(service_id)
    if service is None:
        return existing
    mode, desired = service.spec.mode, 0
    if mode.is_per_node:
        desired = snapshot.count("node")
    elif mode.replicated is not None:
        desired = desired_replicas(snapshot, service)
    elif mode.replicated_job is not None:
        desired = mode.replicated_job.max_concurrent or mode.replicated_job.total_completions
    return max(existing, desired)
