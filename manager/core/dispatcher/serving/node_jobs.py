"""Ask the features for a node's jobs. One that fails must not keep the node from getting its tasks."""

import asyncio
from collections.abc import Callable, Mapping, Sequence

from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.leader.failures import RETRY_FAILED_SECONDS, LoopFailures
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.store.snapshot import Snapshot


class NodeJobs:
    def __init__(self, hooks: Sequence[Hooks], wake: Callable[[str], None]) -> None:
        self._sources = {each.name: each.node_jobs for each in hooks if each.node_jobs}
        self._wake = wake
        self._failures: dict[str, LoopFailures] = {}
        """By feature. Its loop supplies them."""

    def on(self, snapshot: Snapshot, node_id: str) -> Mapping[str, bytes] | None:
        """Return the node's jobs by id, or None if they are unknown. Withdrawing a job would cancel it."""
        jobs: dict[str, bytes] = {}
        for feature, source in self._sources.items():
            with self._failures[feature].isolate("node", node_id):
                jobs |= source(snapshot, node_id)
                continue
            return None
        return jobs

    def loops(self) -> list[Loop]:
        return [Loop(feature, self._retry_failed) for feature in self._sources]

    async def _retry_failed(self, failures: LoopFailures) -> None:
        self._failures[failures.feature] = failures
        while True:
            await asyncio.sleep(RETRY_FAILED_SECONDS)
            for failure in failures.recent():
                self._wake(failure.work.id)
