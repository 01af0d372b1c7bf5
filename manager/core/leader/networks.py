"""The leader's loop that deletes removed networks, and the attachments of containers that have ended.

It watches networks and attachments, and only those tasks and nodes that a deletion waits for.
"""

import asyncio

from pyswarm.common.log import get_logger
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.manager.core.operations.network_removal import plan_cleanup
from pyswarm.manager.store.store import Overrun, Selector, Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import NotLeader, Unavailable, VersionTooOld
from pyswarm.proto.model.objects import Attachment

log = get_logger(__name__)

RETRY_SECONDS = 0.5

PAUSE_SECONDS = 0.1
"""The interval between passes. Each scans the tasks of the networks being removed, which may be thousands."""


async def clean_up_networks(store: Store, writer: Writer) -> None:
    while True:
        try:
            await _round(store, writer)
        except (Overrun, VersionTooOld):
            log.debug("fell behind the store; rechecking networks")
        except (NotLeader, Unavailable) as error:
            # Either quorum is temporarily missing, or leadership is lost and this loop will soon be cancelled.
            log.warning("failed to delete removed networks or stale attachments; retrying", reason=error.message)
            await asyncio.sleep(RETRY_SECONDS)


async def _round(store: Store, writer: Writer) -> None:
    """Delete what is unused. If nothing is, wait for a change that may make something deletable."""
    snapshot = store.view
    plan, awaited = plan_cleanup(snapshot)
    if plan.changes:
        await writer.write_batch(plan.changes)
        log.info("decided", changes=len(plan.changes), why=plan.why)
        return
    selectors = [Selector("task", "id", task.id) for task in awaited]
    selectors += [Selector("node", "id", task.node_id) for task in awaited if task.node_id]
    nodes = {item.node_id for item in snapshot.all(Attachment) if is_standalone_id(item.container_id)}
    selectors += [Selector("node", "id", node_id) for node_id in sorted(nodes)]
    with store.watch_after(snapshot.version, ("network", "attachment"), selectors=selectors) as commits:
        await commits.next_batch()
    if awaited or nodes:
        await asyncio.sleep(PAUSE_SECONDS)
