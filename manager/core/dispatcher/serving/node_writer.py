"""Write what the leader learns about nodes during their sessions: descriptions, network problems and conditions.

A node is written only when something has changed, in batches with other nodes.
"""

import asyncio
from collections.abc import Container
from itertools import islice

from msgspec.structs import replace

from pyswarm.common.clock import Clock
from pyswarm.common.concurrency.retry import wait_for_event
from pyswarm.manager.core.dispatcher.conditions import Conditions, merge_conditions
from pyswarm.manager.core.dispatcher.floating_address import sanitize_floating_status
from pyswarm.manager.core.dispatcher.networks.data_paths import storable_problems
from pyswarm.manager.core.dispatcher.networks.node_numbers import NUMBER_MAX, NodeNumbers
from pyswarm.manager.core.dispatcher.serving.descriptions import storable_description
from pyswarm.manager.core.leader.runner import retry_transient
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.networks import DataPath, FloatingStatus, NetworkTrouble
from pyswarm.proto.model.objects import DOCKER_RUNTIME, Node, NodeDescription
from pyswarm.proto.model.states import NodeState

BATCH_SIZE = 200

WRITE_INTERVAL_SECONDS = 0.1
"""The minimum interval between writes, also after a failed one: a flapping node must not fill the journal."""

RECHECK_SECONDS = 2.0
"""How often a report of silent peers is compared with the state of those peers."""

RETURN_SECONDS = 15.0
"""How long after opening a session a node may still be reported as silent, because it has just come back."""


class NodeWriter:
    """Queues node updates, which are written only while `run` is running."""

    def __init__(self, *, store: Store, writer: Writer, clock: Clock) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._numbers: NodeNumbers | None = None
        self._network_problems: dict[str, tuple[NetworkTrouble, ...]] = {}
        self._opened_at: dict[str, float] = {}
        self._with_silent_peers: set[str] = set()
        self._floating: dict[str, FloatingStatus | None] = {}
        self._reported: dict[str, Conditions] = {}
        """By node, for open sessions: the conditions that its agent reports."""
        self._observed: dict[str, dict[str, NodeCondition | None]] = {}
        """By node and type: the conditions that this leader has found, or ruled out (None)."""
        self._dirty: dict[str, None] = {}
        """Nodes that may differ from what is stored, in the order in which they changed."""
        self._is_due = asyncio.Event()

    def opened(self, node_id: str, conditions: Conditions) -> None:
        """Record what a node reports when it opens a session. The caller writes it, through `with_description`."""
        self._reported[node_id] = conditions
        self._opened_at[node_id] = self._clock.monotonic()

    def with_description(self, snapshot: Snapshot, node: Node, description: NodeDescription) -> Node:
        """Return the node with its conditions, as much of `description` as may be stored, and a number for the mesh."""
        description, number = storable_description(snapshot, description), node.number
        path = description.data_path
        if not number and (path is not None or description.runtime == DOCKER_RUNTIME):
            self._numbers = self._numbers or NodeNumbers(snapshot)
            number = self._numbers.number_for(snapshot, node.id)
            if not number and path is not None:
                path = DataPath(routed=path.routed, lacks=f"all {NUMBER_MAX:,} node numbers are in use")
                description = replace(description, data_path=path)
        return self._with_conditions(replace(node, number=number, description=description))

    def note_network_problems(self, node_id: str, problems: tuple[NetworkTrouble, ...]) -> None:
        self._network_problems[node_id] = problems
        self._with_silent_peers.discard(node_id)
        if any(problem.silent_peers for problem in problems):
            self._with_silent_peers.add(node_id)
        self.mark_dirty(node_id)

    def note_floating_status(self, node_id: str, status: FloatingStatus | None) -> None:
        if status is not None:
            status = sanitize_floating_status(status)
        self._floating[node_id] = status
        self.mark_dirty(node_id)

    def report_conditions(self, node_id: str, conditions: Conditions) -> None:
        """Replace the conditions that a node's agent reports."""
        self._reported[node_id] = conditions
        self.mark_dirty(node_id)

    def observe_condition(self, node_id: str, type: str, condition: NodeCondition | None) -> None:
        """Set or clear a condition that only the leader can observe. Until then, an earlier leader's finding stays."""
        self._observed.setdefault(node_id, {})[type] = condition
        self.mark_dirty(node_id)

    def mark_dirty(self, node_id: str) -> None:
        self._dirty[node_id] = None
        self._is_due.set()

    def ended(self, node_id: str) -> None:
        """Forget what a node reported: its next session reports it again. Its last conditions stay stored."""
        self._network_problems.pop(node_id, None)
        self._with_silent_peers.discard(node_id)
        self._opened_at.pop(node_id, None)
        self._floating.pop(node_id, None)
        self._reported.pop(node_id, None)

    def removed(self, node_id: str) -> None:
        self._observed.pop(node_id, None)

    async def run(self) -> None:
        while True:
            await wait_for_event(self._is_due, seconds=RECHECK_SECONDS if self._with_silent_peers else None)
            self._is_due.clear()
            self._dirty |= dict.fromkeys(self._with_silent_peers)
            while self._dirty:
                await retry_transient(self._write_batch, "dispatcher")

    async def _write_batch(self) -> None:
        changes = self._next_changes(self._store.view)
        await self._writer.write_batch(changes)
        await asyncio.sleep(WRITE_INTERVAL_SECONDS if changes else 0)

    def _next_changes(self, snapshot: Snapshot) -> list[Change]:
        """Return the updates for one batch. A node stays dirty until the store matches."""
        changes: list[Change] = []
        alive_numbers = self._alive_numbers(snapshot) if self._with_silent_peers else set()
        for node_id in tuple(islice(self._dirty, BATCH_SIZE)):
            del self._dirty[node_id]
            node = snapshot.node(node_id)
            if node is not None and (changed := self._up_to_date(node, alive_numbers)) != node:
                changes.append(Update(changed))
                self._dirty[node_id] = None  # at the end, so that nodes that keep changing do not starve the others
        return changes

    def _alive_numbers(self, snapshot: Snapshot) -> set[int]:
        opened_before = self._clock.monotonic() - RETURN_SECONDS
        nodes = (snapshot.node(id) for id, opened_at in self._opened_at.items() if opened_at <= opened_before)
        return {node.number for node in nodes if node is not None and node.status.state is NodeState.READY}

    def _up_to_date(self, node: Node, alive_numbers: Container[int]) -> Node:
        if node.id in self._network_problems and not is_lost(node):
            problems = storable_problems(self._network_problems[node.id], alive_numbers)
            node = replace(node, status=replace(node.status, network_troubles=problems))
        if node.id in self._floating:
            node = replace(node, floating=self._floating[node.id])
        return self._with_conditions(node)

    def _with_conditions(self, node: Node) -> Node:
        conditions = merge_conditions(
            node.status.conditions,
            reported=self._reported.get(node.id),
            observed=self._observed.get(node.id, {}),
            now=self._clock.now(),
        )
        return replace(node, status=replace(node.status, conditions=conditions))
