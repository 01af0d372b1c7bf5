"""The leader's loop that asks the nodes what they hold for scopes with a disk quota. disk_quotas.py decides."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from pyswarm.common.log import get_logger
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.features.usage.disk_quotas import measured_users, plan_disk_quotas
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageAnswer, NodeStorageQuery

log = get_logger(__name__)

PAUSE_SECONDS_MIN: Final = 30.0
PAUSE_SECONDS_MAX: Final = 300.0
_PAUSE_FACTOR: Final = 20
"""A node walks every file, so the pause is this many times as long as the last round."""
_CONCURRENT_QUERIES: Final = 8


class DiskMeter:
    """Lives for one term of leadership. `query_node` takes a node's id and a serialized query."""

    def __init__(self, store: Store, writer: Writer, query_node: Callable[[str, bytes], Awaitable[bytes]]) -> None:
        self._store = store
        self._writer = writer
        self._query_node = query_node
        self._answers: dict[str, NodeStorageAnswer] = {}

    async def run(self) -> None:
        """Run until cancelled. Without a disk quota, it only waits for one."""
        time, round_seconds = asyncio.get_running_loop().time, 0.0
        while True:
            while not measured_users(snapshot := self._store.view):
                await self._store.wait_for_change(snapshot.version, ["user", "cluster"])
            await asyncio.sleep(min(max(PAUSE_SECONDS_MIN, round_seconds * _PAUSE_FACTOR), PAUSE_SECONDS_MAX))
            started_at = time()
            await self.measure()
            round_seconds = time() - started_at

    async def measure(self) -> None:
        """A node that is down does not count, because nobody can delete files there."""
        snapshot = self._store.view
        prefixes = {prefix for user in measured_users(snapshot) for prefix in Scope.of(user.spec).prefixes()}
        query = NodeStorageQuery(measure_prefixes=sorted(prefixes)).SerializeToString()
        node_ids = [node.id for node in snapshot.nodes() if not is_lost(node) and not node.description.runtime]
        self._answers = {id: self._answers[id] for id in node_ids if id in self._answers}
        async with asyncio.TaskGroup() as group:
            for _ in range(_CONCURRENT_QUERIES):
                group.create_task(self._ask(node_ids, query), name="disk-meter")
        plan = await asyncio.to_thread(plan_disk_quotas, self._store.view, self._answers.values())
        await self._writer.write_batch(plan.changes)  # the next round repeats what conflicts

    async def _ask(self, node_ids: list[str], query: bytes) -> None:
        while node_ids:
            node_id = node_ids.pop()
            try:
                self._answers[node_id] = NodeStorageAnswer.FromString(await self._query_node(node_id, query))
            except SwarmError as error:
                log.warning("failed to measure disk usage for quotas; using the last result", node=node_id, error=error)
