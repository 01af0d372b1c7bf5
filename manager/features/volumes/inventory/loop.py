"""The leader's loop that asks the nodes for their inventories. It is idle in a cluster that was never restored."""

import asyncio
from functools import partial
from typing import Final

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.core.leader.steps import commit
from pyswarm.manager.core.volumes.inventories import has_unreported_nodes
from pyswarm.manager.features.volumes.inventory.moved_volumes import follow_moved_volume
from pyswarm.manager.features.volumes.inventory.progress import finish_inventory, nodes_to_ask, overdue_changes
from pyswarm.manager.features.volumes.inventory.reports import record_inventory
from pyswarm.manager.features.volumes.local.location_cleanup import QueryNode
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.objects import Node
from pyswarm.proto.v1 import node_storage_pb2 as pb

log = get_logger(__name__)

EXPECTED_SECONDS: Final = 60.0
"""For how long all tasks with data wait for a node that is not down."""

PAUSE_SECONDS: Final = 0.2
"""Batches events, because each round reads all nodes."""

RETRY_SECONDS: Final = 2.0
CONCURRENT_QUERIES_MAX: Final = 16

_KINDS: Final[tuple[Kind, ...]] = ("node", "location", "operation")


class InventoryLoop:
    """Serves one term of leadership."""

    def __init__(self, store: Store, writer: Writer, clock: Clock, query_node: QueryNode) -> None:
        self._store, self._writer, self._clock, self._query_node = store, writer, clock, query_node
        self._queries = asyncio.Semaphore(CONCURRENT_QUERIES_MAX)
        self._asked_ids: set[str] = set()

    async def run(self, failures: LoopFailures) -> None:
        while not ((cluster := self._store.view.cluster) and cluster.takes_inventories):
            await self._store.wait_for_change(self._store.view.version, ["cluster"])

        overdue_at = self._clock.monotonic() + EXPECTED_SECONDS
        async with asyncio.TaskGroup() as group:
            while True:
                snapshot = self._store.view
                for node in nodes_to_ask(snapshot):
                    if node.id not in self._asked_ids:
                        self._asked_ids.add(node.id)
                        group.create_task(self._ask(node, failures), name=f"inventory-{node.id}")

                if overdue := overdue_changes(snapshot, has_time_run_out=self._clock.monotonic() >= overdue_at):
                    await self._writer.write_batch(overdue)
                await self._follow_moved_volumes()

                must_poll = self._asked_ids or has_unreported_nodes(snapshot)
                timeout_seconds = RETRY_SECONDS if must_poll else None
                await self._store.wait_for_change(snapshot.version, _KINDS, timeout_seconds=timeout_seconds)
                await asyncio.sleep(PAUSE_SECONDS)

    async def _ask(self, node: Node, failures: LoopFailures) -> None:
        with failures.isolate("node", node.id, step="inventory"):
            try:
                async with self._queries:
                    await self._take_inventory(node)
            except SwarmError as error:
                log.warning("failed to list a node's volumes; retrying", node=node_name(node), reason=error.message)
        await asyncio.sleep(RETRY_SECONDS)
        self._asked_ids.discard(node.id)

    async def _take_inventory(self, node: Node) -> None:
        # The managers cannot query a node that uses Docker Engine. Its records stay as they are.
        if not node.description.runtime:
            answer = await self._query_node(node.id, pb.NodeStorageQuery(inventory=True).SerializeToString())
            decide = partial(record_inventory, node_id=node.id, report=pb.NodeStorageReport.FromString(answer))
            async with self._writer.serialized():
                await commit(self._writer, decide, subject="volumes")
            await self._follow_moved_volumes()
        await self._writer.update(partial(finish_inventory, node_id=node.id))

    async def _follow_moved_volumes(self) -> None:
        decide = partial(follow_moved_volume, now=self._clock.now())
        while decide(self._store.view).changes:
            async with self._writer.serialized():
                await commit(self._writer, decide, subject="volumes")
