"""Write the node states that follow from heartbeats: DOWN, UNKNOWN while an eviction is held, and READY again.

node_watch.py decides on them. They are written in batches, and retried until the store matches.
"""

import asyncio
from itertools import islice

from pyswarm.common.clock import Clock
from pyswarm.manager.core.dispatcher.node_states import updated_node
from pyswarm.manager.core.leader.runner import retry_transient
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.states import NodeState

BATCH_SIZE = 200


class StateWriter:
    """Queues node states, which are written only while `run` is running."""

    def __init__(self, *, store: Store, writer: Writer, clock: Clock) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._pending: dict[str, NodeState] = {}
        """The states to write, by node id, in the order in which they were decided."""
        self._is_due = asyncio.Event()

    @property
    def uncommitted_evictions(self) -> int:
        return sum(state is NodeState.DOWN for state in self._pending.values())

    def set(self, node_id: str, state: NodeState) -> None:
        self._pending[node_id] = state
        self._is_due.set()

    def cancel(self, node_id: str) -> None:
        """Drop a state that is not written yet. A write in flight may still be committed."""
        self._pending.pop(node_id, None)

    async def run(self) -> None:
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            while self._pending:
                # Independent changes: a node that comes back meanwhile invalidates only its own.
                await retry_transient(lambda: self._writer.write_batch(self._next_batch()), "dispatcher")

    def _next_batch(self) -> list[Change]:
        """Return the changes for a batch of nodes, and forget the nodes that need none."""
        changes: list[Change] = []
        for node_id, state in tuple(islice(self._pending.items(), BATCH_SIZE)):
            node = self._store.view.node(node_id)
            changed = None if node is None else updated_node(node, state, now=self._clock.now())
            if changed is None:
                del self._pending[node_id]
            else:
                changes.append(Update(changed))
        return changes
