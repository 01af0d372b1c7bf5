"""Remove nodes that stay down, while this manager leads. orchestrator/moves/node_departures.py decides which."""

import asyncio
from functools import partial

from pyswarm.common.clock import Clock, JumpDetector
from pyswarm.common.log import get_logger
from pyswarm.manager.core.orchestrator.moves.node_departures import remove_if_dead
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import NotLeader, Unavailable

log = get_logger(__name__)

POLL_SECONDS = 5.0
"""Nothing waits for a removal, and polling thousands of nodes costs less than following all their changes."""


async def remove_dead_nodes(store: Store, writer: Writer, consensus: Consensus, clock: Clock) -> None:
    started_at, jumps = clock.monotonic(), JumpDetector(clock)
    while True:
        await asyncio.sleep(POLL_SECONDS)
        for node_id in [node.id for node in store.view.nodes() if is_lost(node)]:
            if jumps.has_jumped():
                started_at = clock.monotonic()  # stored timestamps no longer show how long a node has been down
            # Counted back from now: a clock that is set forward must not make this leader seem older than it is.
            now = clock.now()
            since = now - (clock.monotonic() - started_at)
            voters = {member.node_id for member in consensus.members()}
            decide = partial(remove_if_dead, node_id=node_id, voters=voters, leader_since=since, now=now)
            if not decide(store.view).changes:
                await asyncio.sleep(0)
                continue
            try:
                _, plan = await writer.update(decide)
            except (NotLeader, Unavailable, Conflict) as error:
                log.warning("failed to remove a down node; retrying", node=node_id, reason=error.message)
                break
            log.info("decided", subject=node_id, changes=len(plan.changes), why=plan.why)
