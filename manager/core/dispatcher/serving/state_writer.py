"""Write the node states that follow from heartbeats: DOWN, UNKNOWN while an eviction is held, and READY again.

node_watch.py decides on them. They are written in batches, and retried until the store matches.
"""

import asyncio
from itertools import islice

from msgspec.structs import replace

from pyswarm.common.clock import Clock
from pyswarm.common.rules.silent_nodes import is_silent
from pyswarm.manager.core.leader.runner import retry_transient
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.reasons import storable
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reasons import ReasonCode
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
            changed = None if node is None else _updated_node(self._store.view, node, state, now=self._clock.now())
            if changed is None:
                del self._pending[node_id]
            else:
                changes.append(Update(changed))
        return changes


def _updated_node(snapshot: Snapshot, node: Node, state: NodeState, *, now: float) -> Node | None:
    """Return the node in `state`, or None if it needs no write."""
    if state is NodeState.DOWN:
        return None if node.status.state is state else in_state(node, state, "heartbeat failure", now=now)
    if is_lost(node) or is_silent(node) == (state is NodeState.UNKNOWN):
        return None
    reason = ReasonCode.SILENT.of() if state is NodeState.UNKNOWN else ""
    changed = in_state(node, state, str(reason), now=now)
    # The session goes on, so the agent will not report its network problems again.
    status = replace(changed.status, reason=storable(snapshot, reason), network_troubles=node.status.network_troubles)
    return replace(changed, status=status)


def in_state(node: Node, state: NodeState, message: str, *, now: float) -> Node:
    """Return the node as it is when a session begins or ends. Its network problems last for one session."""
    changed_at = node.status.changed_at if node.status.state is state else now
    status = replace(
        node.status, state=state, message=message, changed_at=changed_at, network_troubles=(), is_restarting=False
    )
    return replace(node, status=replace(status, reason=None))
