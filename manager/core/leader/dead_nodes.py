"""Remove nodes that stay down, while this manager leads. operations/dead_nodes.py decides which."""

import asyncio
from functools import partial

from pyswarm.common.clock import Clock
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.core.leader.steps import Tenure, commit
from pyswarm.manager.core.operations.dead_nodes import remove_if_dead
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer

POLL_SECONDS = 5.0
"""Nothing waits for a removal, and polling thousands of nodes costs less than following all their changes."""


async def remove_dead_nodes(
    store: Store, writer: Writer, consensus: Consensus, clock: Clock, failures: LoopFailures
) -> None:
    tenure = Tenure(clock)
    while True:
        await asyncio.sleep(POLL_SECONDS)
        for node_id in [node.id for node in store.view.nodes() if is_lost(node)]:
            voters = {member.node_id for member in consensus.members()}
            since = tenure.since()
            decide = partial(remove_if_dead, node_id=node_id, voters=voters, leader_since=since, now=clock.now())
            with failures.isolate("node", node_id):
                if decide(store.view).changes:
                    await commit(writer, decide, subject=node_id)
            await asyncio.sleep(0)
