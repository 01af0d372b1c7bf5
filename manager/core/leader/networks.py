"""The leader's loop that deletes removed networks, and the attachments of containers that have ended.

It watches networks and attachments, and only those services, tasks and nodes that a deletion waits for.
"""

import asyncio

from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.manager.core.leader.steps import log_decision
from pyswarm.manager.core.operations.network_removal import plan_cleanup
from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.manager.store.store import Selector, Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Attachment, Task

PAUSE_SECONDS = 0.1
"""The interval between passes. Each scans the tasks of the networks being removed, which may be thousands."""


async def clean_up_networks(store: Store, writer: Writer) -> None:
    while True:
        await _round(store, writer)


async def _round(store: Store, writer: Writer) -> None:
    """Delete what is unused. If nothing is, wait for a change that may make something deletable."""
    snapshot = store.view
    plan, awaited = plan_cleanup(snapshot)
    if plan.changes:
        await writer.write_batch(plan.changes)
        log_decision(plan, subject="networks")
        return
    selectors = [Selector(KIND_OF[type(user)].name, "id", user.id) for user in awaited]
    selectors += [Selector("node", "id", user.node_id) for user in awaited if isinstance(user, Task) and user.node_id]
    nodes = {item.node_id for item in snapshot.all(Attachment) if is_standalone_id(item.container_id)}
    selectors += [Selector("node", "id", node_id) for node_id in sorted(nodes)]
    await store.wait_for_change(snapshot.version, ("network", "attachment"), selectors=selectors)
    if awaited or nodes:
        await asyncio.sleep(PAUSE_SECONDS)
