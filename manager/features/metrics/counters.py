"""Maintain a manager's counters: requests, leader changes and, while it leads, the outcomes of tasks.

Raft keeps its own histograms (manager/raft/step.py).
"""

import asyncio
import os
from collections import Counter, deque
from collections.abc import AsyncIterator
from typing import Final

from pyswarm.common.procfs import read_stat
from pyswarm.common.rpc.server import STATUS_CODES
from pyswarm.manager.core.leader.failures import FailureLog
from pyswarm.manager.core.leader.leadership import during_leadership
from pyswarm.manager.core.leader.runner import Loop, run_loops
from pyswarm.manager.features.metrics.outcomes import Outcomes
from pyswarm.manager.histogram import BOUNDS_SECONDS, Histogram
from pyswarm.manager.raft.engine import RaftEngine
from pyswarm.manager.raft.port import Leadership
from pyswarm.manager.store.store import Store
from pyswarm.proto.v1 import metrics_pb2 as pb

PAUSE_SECONDS: Final = 0.1
"""Commits are counted in batches, because waking a task for each would cost more than counting it."""

_RSS_PAGES_FIELD: Final = 24
_LEADER_CHANGE_TIMES_MAX: Final = 16


class ManagerCounters:
    def __init__(self, store: Store, failure_log: FailureLog, requests: Counter[int]) -> None:
        self._store = store
        self.failure_log = failure_log
        self._requests = requests
        self.outcomes = Outcomes()
        """Starts from zero in each term. Prometheus would mistake a count from an earlier term for new failures."""
        self._leader_changes = 0
        self._leader_change_times: deque[float] = deque(maxlen=_LEADER_CHANGE_TIMES_MAX)

    async def run(self, engine: RaftEngine) -> None:
        """Count until cancelled."""

        async def count_term(_term: int, _after_outage: bool) -> None:
            self.outcomes = Outcomes()
            await run_loops([Loop("metrics", lambda _: self._count_outcomes())], self.failure_log)

        await during_leadership(self._count_leaders(engine.watch_leadership()), count_term)

    def report(self, engine: RaftEngine, *, relay_bytes: int) -> pb.ManagerMetrics:
        stat, timings = read_stat(os.getpid()), engine.timings
        return pb.ManagerMetrics(
            node_id=engine.self_member.node_id,
            leader_changes=self._leader_changes,
            memory_bytes=stat.field(_RSS_PAGES_FIELD) * os.sysconf("SC_PAGE_SIZE") if stat is not None else None,
            relay_bytes=relay_bytes,
            failures=Counter(failure.feature for failure in self.failure_log.current(self._store.view)),
            requests={STATUS_CODES[status].name: count for status, count in self._requests.items()},
            commit=_histogram_message(timings.commit),
            fsync=_histogram_message(timings.fsync),
            loop_lag=_histogram_message(timings.loop_lag),
        )

    def leader_changes_within(self, seconds: float) -> int:
        """Followers count too, so a manager knows of the changes that preceded its own election."""
        start = asyncio.get_running_loop().time() - seconds
        return sum(changed_at > start for changed_at in self._leader_change_times)

    async def _count_leaders(self, changes: AsyncIterator[Leadership]) -> AsyncIterator[Leadership]:
        """Pass on `changes`, and count each term that has a leader, except the first that this process sees."""
        last_term = None
        async for leadership in changes:
            if leadership.leader is not None and leadership.term != last_term:
                if last_term is not None:
                    self._leader_changes += 1
                    self._leader_change_times.append(asyncio.get_running_loop().time())
                last_term = leadership.term
            yield leadership

    async def _count_outcomes(self) -> None:
        with self._store.view_and_watch(("task", "service"))[1] as commits:
            while True:
                for commit in await commits.next_batch():
                    self.outcomes.record(commit.events, commit.snapshot)
                await asyncio.sleep(PAUSE_SECONDS)


def _histogram_message(histogram: Histogram) -> pb.DurationHistogram:
    return pb.DurationHistogram(
        bounds_seconds=BOUNDS_SECONDS, counts=histogram.counts, sum_seconds=histogram.sum_seconds
    )
