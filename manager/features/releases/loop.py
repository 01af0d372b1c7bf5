"""The leader's loop for releases: commit what manager/core/releases/rollout.py decides.

Each stack with an unfinished release has its own task, so that a node which is slow to answer delays no other stack.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from pyswarm.common.clock import Clock, JumpDetector
from pyswarm.common.concurrency.dedicated_task import unwrapping_task_group
from pyswarm.common.entropy import Entropy
from pyswarm.manager.api.access.checks import authorize
from pyswarm.manager.api.access.managed_objects import check_callers_changes
from pyswarm.manager.api.access.quotas import check_quotas
from pyswarm.manager.api.access.rights import rights_of
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.leader.failures import RETRY_FAILED_SECONDS, LoopFailures
from pyswarm.manager.core.leader.offload import Offload, run_inline
from pyswarm.manager.core.leader.runner import retry_transient
from pyswarm.manager.core.leader.steps import commit
from pyswarm.manager.core.releases.checks import Stopwatches
from pyswarm.manager.core.releases.folders import FolderAnswer, FolderRequest
from pyswarm.manager.core.releases.rollout import Step, advance, give_up
from pyswarm.manager.features.releases.node_folders import QueryNode, ask_nodes
from pyswarm.manager.features.releases.progress_board import ProgressBoard
from pyswarm.manager.store.batch import EntryTooLarge
from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.fanout import Selector
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.releases import Rollout, Stack
from pyswarm.proto.model.users import User

PAUSE_SECONDS_MIN: Final = 0.05
"""Between two judgements of one stack, so that a burst of commits does not become a burst of work."""

BUSY_SHARE_MAX: Final = 0.2
"""Of the leader's time, for judging all stacks together."""

POLL_SECONDS: Final = 5.0
"""A judgement also depends on nodes, whose changes do not wake it."""


class ReleaseLoop:
    """Serves one term of leadership."""

    def __init__(
        self,
        store: Store,
        writer: Writer,
        *,
        clock: Clock,
        entropy: Entropy,
        hooks: Sequence[Hooks],
        board: ProgressBoard,
        query_node: QueryNode,
        offload: Offload = run_inline,
    ) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._entropy = entropy
        self._hooks = hooks
        self._board = board
        self._query_node = query_node
        self._offload = offload
        self._served: set[str] = set()
        self._turn = asyncio.Lock()

    async def run(self, failures: LoopFailures) -> None:
        self._served.clear()
        async with unwrapping_task_group() as group:
            while True:
                snapshot = self._store.view
                for name in sorted(set(snapshot.ids_by(Stack, "running", YES)) - self._served):
                    self._served.add(name)
                    group.create_task(self._serve(name, failures))
                await self._store.wait_for_change(snapshot.version, ["stack"])

    async def _serve(self, name: str, failures: LoopFailures) -> None:
        """Advance a stack's releases until none is unfinished."""
        while (stack := self._store.view.stack(name)) is not None and stack.is_releasing:
            with failures.isolate("stack", name):
                await retry_transient(partial(self._advance_all, name), "releases")
                continue
            await asyncio.sleep(RETRY_FAILED_SECONDS)
        self._served.remove(name)
        self._board.notify(name)

    async def _advance_all(self, name: str) -> None:
        jumps = JumpDetector(self._clock)
        stopwatches: Stopwatches = {}
        answers: dict[FolderRequest, FolderAnswer] = {}
        number = 0
        while (stack := (snapshot := self._store.view).stack(name)) is not None and stack.is_releasing:
            if jumps.has_jumped() or (stack.rollout is not None and stack.rollout.number != number):
                stopwatches, answers = {}, {}
                number = stack.rollout.number if stack.rollout is not None else 0

            decide = partial(self._decide, name=name, stopwatches=stopwatches, answers=answers)
            step = await self._in_turn(partial(decide, snapshot), snapshot, name)
            if step.requests:
                answers |= await ask_nodes(self._query_node, snapshot, name, step.requests)
                continue

            stopwatches = step.stopwatches
            if step.plan.changes:
                await self._commit(name, decide)
                answers = {}
            self._board.publish(name, number, step.progress or self._board.progress(name, number))
            if not step.plan.changes:
                await self._wait(snapshot, name, step.plan.recheck_at)

    def _decide(
        self, snapshot: Snapshot, *, name: str, stopwatches: Stopwatches, answers: dict[FolderRequest, FolderAnswer]
    ) -> Step:
        if (stack := snapshot.stack(name)) is None:
            return Step()
        return advance(
            snapshot,
            stack,
            stopwatches=stopwatches,
            answers=answers,
            now=self._clock.now(),
            new_id=self._entropy.new_id,
            hooks=self._hooks,
            authorize=_authorize,
        )

    async def _in_turn(self, decide: Callable[[], Step], snapshot: Snapshot, name: str) -> Step:
        """Stacks take turns, with pauses that leave most of the leader's time to requests and other loops."""
        service_ids = snapshot.ids_by(Service, "stack", name)
        task_count = sum(len(snapshot.ids_by(Task, "service", id)) for id in service_ids)
        async with self._turn:
            started_at = self._clock.monotonic()
            step = await self._offload(decide, tasks=task_count)
            if len(self._served) > 1 or not step.plan.changes:
                await asyncio.sleep((self._clock.monotonic() - started_at) * (1 / BUSY_SHARE_MAX - 1))
        return step

    async def _commit(self, name: str, decide: Callable[[Snapshot], Step]) -> None:
        """Decide again under the lock of writes that depend on other services, as a request does."""
        async with self._writer.serialized():
            try:
                await commit(self._writer, lambda snapshot: decide(snapshot).plan, subject=f"stack {name}")
            except EntryTooLarge as error:
                abandon = partial(give_up, name=name, error=error, now=self._clock.now())
                await commit(self._writer, abandon, subject=f"stack {name}")

    async def _wait(self, snapshot: Snapshot, name: str, recheck_at: float | None) -> None:
        """Return once the stack, one of its services or one of their tasks has changed, or at `recheck_at`."""
        seconds = POLL_SECONDS if recheck_at is None else min(POLL_SECONDS, recheck_at - self._clock.now())
        pause_seconds = min(PAUSE_SECONDS_MIN, max(seconds, 0.001))
        await asyncio.sleep(pause_seconds)

        selectors = [Selector("stack", "id", name), Selector("copy", "id", name), Selector("service", "stack", name)]
        selectors += (Selector("task", "service", id) for id in snapshot.ids_by(Service, "stack", name))
        timeout_seconds = max(0.0, seconds - pause_seconds)
        await self._store.wait_for_change(snapshot.version, (), selectors=selectors, timeout_seconds=timeout_seconds)


def _authorize(snapshot: Snapshot, rollout: Rollout, changes: Sequence[Change]) -> None:
    """Rights, quotas and the objects that a stage names may have changed since the submission."""
    if rollout.user_id:
        user = snapshot.find(User, rollout.user_id)
        if user is None:
            raise PermissionDenied("the user who submitted the release was removed", remedy="Deploy the stack again.")
        authorize(rights_of(user), snapshot, changes)
    check_callers_changes(snapshot, changes)
    check_quotas(snapshot, changes)
