"""The leader's loop for copies: commit what lifecycle.py decides, and have the nodes delete a rehearsal's data."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.core.leader.runner import retry_transient
from pyswarm.manager.core.leader.steps import commit
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.features.copies.lifecycle import (
    advance_copy,
    deletable_volumes,
    forget_node,
    is_busy,
    nodes_to_clean,
)
from pyswarm.manager.features.volumes.local.stack_volumes import forget_volume
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.copies import StackCopy
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageAnswer, NodeStorageQuery

log = get_logger(__name__)

POLL_SECONDS: Final = 0.5
"""While a copy is being filled, or a rehearsal exists. Both last minutes, and depend on many kinds of object."""

IDLE_POLL_SECONDS: Final = 60.0

NODE_ANSWER_SECONDS: Final = 30.0
RETRY_SECONDS: Final = 5.0


class CopyLoop:
    def __init__(
        self,
        store: Store,
        writer: Writer,
        *,
        clock: Clock,
        entropy: Entropy,
        query_node: Callable[[str, bytes], Awaitable[bytes]],
    ) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._entropy = entropy
        self._query_node = query_node

    async def run(self, failures: LoopFailures) -> None:
        while True:
            snapshot = self._store.view
            copies = list(snapshot.all(StackCopy))
            for copy in copies:
                with failures.isolate("copy", copy.id):
                    await retry_transient(partial(self._advance, copy.id), "copies")

            if not copies:
                await self._store.wait_for_change(snapshot.version, ["copy"])
            elif any(is_busy(snapshot, copy) for copy in copies):
                await self._store.wait_for_change(snapshot.version, ["copy"], timeout_seconds=POLL_SECONDS)
            else:
                kinds: list[Kind] = ["copy", "stack", "location"]
                await asyncio.sleep(POLL_SECONDS)  # a burst of commits must not become a burst of work
                await self._store.wait_for_change(snapshot.version, kinds, timeout_seconds=IDLE_POLL_SECONDS)

    async def _advance(self, name: str) -> None:
        def decide(snapshot: Snapshot) -> Plan:
            return advance_copy(snapshot, name, now=self._clock.now(), new_id=self._entropy.new_id)

        if decide(self._store.view).changes:
            await self._commit(name, decide)
        for volume, node_id in deletable_volumes(self._store.view, name):
            query = NodeStorageQuery(remove_volume=volume, required_stack=name, deletes_folder=True)
            if self._store.view.node(node_id) is None or await self._remove_on(node_id, query):
                await self._commit(name, partial(forget_volume, name=volume, node_id=node_id))

        # Kept files expire anyway, so a node gets one chance to delete them.
        for node_id in nodes_to_clean(self._store.view, name):
            if not is_lost(self._store.view.node(node_id)):
                await self._remove_on(node_id, NodeStorageQuery(remove_kept_files_of=name))
            await self._commit(name, partial(forget_node, name=name, node_id=node_id))

    async def _commit(self, name: str, decide: Callable[[Snapshot], Plan]) -> None:
        async with self._writer.serialized():
            await commit(self._writer, decide, subject=f"copy {name}")

    async def _remove_on(self, node_id: str, query: NodeStorageQuery) -> bool:
        """Return whether the node is done. It spares a volume without the stack's label."""
        try:
            async with asyncio.timeout(NODE_ANSWER_SECONDS):
                answer = NodeStorageAnswer.FromString(await self._query_node(node_id, query.SerializeToString()))
        except (SwarmError, TimeoutError) as error:
            log.warning("failed to delete a rehearsal's data", node=node_id, volume=query.remove_volume, reason=error)
            await asyncio.sleep(RETRY_SECONDS)
            return False
        return answer.is_removed or answer.is_spared
