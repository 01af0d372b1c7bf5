"""Allocate the numbers that identify nodes in the data path: small, unique, starting at 1 (pure).

Allocation is round-robin, so a removed node's number is not reused soon: conntrack entries on other nodes still refer
to it, and the node itself may still be running. No counter is stored, because thousands of nodes joining at once would
all have to update it. A new leader continues from what the store shows: the nodes that have a number, and those that
were removed.
"""

from typing import Final

from pyswarm.manager.store.snapshot import Snapshot

NUMBER_MAX: Final = 16_382
"""The limit comes from the bits of the connection mark in which the mesh stores a node's number."""


class NodeNumbers:
    """One leader's node numbers, including those allocated but not yet written. Nothing else allocates meanwhile."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._by_node = {node.id: node.number for node in snapshot.nodes() if node.number}
        self._taken = set(self._by_node.values())
        removed = len(snapshot.cluster.blacklist) if snapshot.cluster is not None else 0
        self._last = max(max(self._taken, default=0), len(self._taken) + removed)

    def number_for(self, snapshot: Snapshot, node_id: str) -> int:
        """Return a node's number, the same on every call; 0 if all numbers are in use."""
        if node_id not in self._by_node:
            number = self._next_free() or self._first_free(snapshot)
            if not number:
                return 0
            self._by_node[node_id] = self._last = number
            self._taken.add(number)
        return self._by_node[node_id]

    def _next_free(self) -> int:
        return next((number for number in range(self._last + 1, NUMBER_MAX + 1) if number not in self._taken), 0)

    def _first_free(self, snapshot: Snapshot) -> int:
        """Begin the next round, in which the numbers of nodes that were removed are free."""
        self._by_node = {id: number for id, number in self._by_node.items() if snapshot.node(id) is not None}
        self._taken = set(self._by_node.values())
        self._last = 0
        return self._next_free()
