"""The leader's loop for rolling reboots: commit what planner.py decides.

Until an operation or a window is stored, it only waits for one, and the planner is not imported.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from pyswarm.common.clock import Clock, JumpDetector
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.raft.status import MemberReport
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.reboots import REBOOTS_ID, Reboots, RebootState

if TYPE_CHECKING:
    from pyswarm.manager.features.reboots.checks import ClusterHealth

log = get_logger(__name__)

POLL_SECONDS: Final = 1.0
"""A running operation depends on Raft's progress and on pool reports, which are not in the store."""

WINDOW_POLL_SECONDS: Final = 30.0

HealthReader = Callable[[Snapshot], "ClusterHealth"]


def health_reader(
    consensus: Consensus, report: Callable[[], MemberReport], pools: PoolReports, clock: Clock
) -> HealthReader:
    def read(snapshot: Snapshot) -> "ClusterHealth":
        from pyswarm.manager.features.reboots.checks import cluster_health

        node_ids = {member.raft_id: member.node_id for member in consensus.members()}
        return cluster_health(snapshot, report(), node_ids, pools, now=clock.now())

    return read


async def drive_reboots(
    store: Store, writer: Writer, consensus: Consensus, clock: Clock, entropy: Entropy, read_health: HealthReader
) -> None:
    """Run until cancelled."""
    started_at, jumps = clock.monotonic(), JumpDetector(clock)
    while True:
        snapshot = store.view
        reboots = snapshot.find(Reboots, REBOOTS_ID) or Reboots(REBOOTS_ID)
        is_running = reboots.operation is not None and reboots.operation.state is RebootState.RUNNING
        if not is_running and reboots.window is None:
            await _until_changed(store, snapshot, None)
            continue
        from pyswarm.manager.features.reboots.planner import plan_reboots

        if jumps.has_jumped():
            started_at = clock.monotonic()  # stored times no longer show how long a wait has lasted
        decided_at, now, health = clock.monotonic(), clock.now(), read_health(snapshot)
        since = now - (decided_at - started_at)
        plan, hands_over = await asyncio.to_thread(
            plan_reboots, snapshot, health, now=now, leader_since=since, new_id=entropy.new_id
        )
        # The checks read every task, so a large cluster is polled less often.
        pause_seconds = max(POLL_SECONDS, 4 * (clock.monotonic() - decided_at))
        try:
            if plan.changes:
                await writer.write(plan.changes)
                log.info("decided", subject="rolling reboot", changes=len(plan.changes), why=plan.why)
            if hands_over:
                await consensus.transfer_leadership()
        except Conflict as conflict:
            log.debug("decision overtaken", kind=conflict.kind, id=conflict.id)
        except SwarmError as error:
            log.warning("failed to continue the rolling reboot; retrying", reason=error.message)
        if is_running or plan.changes:
            await asyncio.sleep(pause_seconds)
        else:
            await _until_changed(store, snapshot, WINDOW_POLL_SECONDS)


async def _until_changed(store: Store, snapshot: Snapshot, timeout_seconds: float | None) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_seconds):
            await store.wait_for_change(snapshot.version, ["reboots"])
