"""The leader's loop for rolling reboots: commit what planner.py decides.

Until an operation or a window is stored, it only waits for one.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.core.leader.steps import Tenure, log_decision
from pyswarm.manager.features.reboots.checks import ClusterHealth, cluster_health
from pyswarm.manager.features.reboots.planner import plan_reboots
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.raft.status import MemberReport
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.reboots import REBOOTS_ID, Reboots, RebootState

POLL_SECONDS: Final = 1.0
"""A running operation depends on Raft's progress and on pool reports, which are not in the store."""

PAUSE_SECONDS_MIN: Final = 0.1
WINDOW_POLL_SECONDS: Final = 30.0

HealthReader = Callable[[Snapshot], ClusterHealth]


def health_reader(
    consensus: Consensus, report: Callable[[], MemberReport], pools: PoolReports, clock: Clock
) -> HealthReader:
    def read(snapshot: Snapshot) -> ClusterHealth:
        node_ids = {member.raft_id: member.node_id for member in consensus.members()}
        return cluster_health(snapshot, report(), node_ids, pools, now=clock.now())

    return read


class RebootLoop:
    """Serves one term of leadership."""

    def __init__(
        self,
        store: Store,
        writer: Writer,
        consensus: Consensus,
        clock: Clock,
        entropy: Entropy,
        read_health: HealthReader,
    ) -> None:
        self._store, self._writer, self._consensus = store, writer, consensus
        self._clock, self._entropy, self._read_health = clock, entropy, read_health
        self._tenure = Tenure(clock)

    async def run(self, _failures: LoopFailures) -> None:
        while True:
            snapshot = self._store.view
            reboots = snapshot.find(Reboots, REBOOTS_ID) or Reboots(REBOOTS_ID)
            is_running = reboots.operation is not None and reboots.operation.state is RebootState.RUNNING
            if not is_running and reboots.window is None:
                await self._store.wait_for_change(snapshot.version, ["reboots"])
                continue
            decided_at, since = self._clock.monotonic(), self._tenure.since()
            plan, hands_over = await asyncio.to_thread(
                plan_reboots,
                snapshot,
                self._read_health(snapshot),
                now=self._clock.now(),
                leader_since=since,
                new_id=self._entropy.new_id,
            )
            # The checks read every task, so a large cluster is polled less often.
            pause_seconds = max(PAUSE_SECONDS_MIN, 4 * (self._clock.monotonic() - decided_at))
            await self._writer.write(plan.changes)
            log_decision(plan, subject="rolling reboot")
            if hands_over:
                await self._consensus.transfer_leadership()
                pause_seconds += POLL_SECONDS
            if is_running or plan.changes:
                await asyncio.sleep(pause_seconds)
                await self._store.wait_for_change(snapshot.version, ["task", "node"], timeout_seconds=POLL_SECONDS)
            else:
                await self._store.wait_for_change(snapshot.version, ["reboots"], timeout_seconds=WINDOW_POLL_SECONDS)
