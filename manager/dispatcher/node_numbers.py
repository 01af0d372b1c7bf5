"""Give nodes the numbers that stand for them in the data path: small, from 1, and no two the same (pure).

They are handed out in turn, so that of a node that was removed rests: connections that other nodes still track name it,
and the node itself may run on. No counter is stored, for thousands of nodes that join at once would all have to change
it. A new leader goes on from what the store shows: the nodes that have a number, and those that were removed.
"""

from typing import Final

from pyswarm.manager.store.snapshot import Snapshot

NUMBER_MAX: Final = 16_382
"""The mesh marks connections with a node's number, and leaves the other bits of the mark to others."""


class NodeNumbers:
    """Those of one leader, with what it has decided and not yet written. Nobody else gives any meanwhile."""

    def __init__(self, seen: Snapshot) -> None:
        self._given = {node.id: node.number for node in seen.nodes() if node.number}
        self._taken = set(self._given.values())
        removed = len(seen.cluster.blacklist) if seen.cluster is not None else 0
        self._last = max(max(self._taken, default=0), len(self._taken) + removed)

    def number_for(self, seen: Snapshot, node_id: str) -> int:
        """Return a node's number, the same whenever it is asked; 0 when other nodes have all there are."""
        if node_id not in self._given:
            number = self._next_free() or self._first_free(seen)
            if not number:
                return 0
            self._given[node_id] = self._last = number
            self._taken.add(number)
        return self._given[node_id]

    def _next_free(self) -> int:
        return next((number for number in range(self._last + 1, NUMBER_MAX + 1) if number not in self._taken), 0)

    def _first_free(self, seen: Snapshot) -> int:
        """Begin the next round, in which the numbers of nodes that were removed are free."""
        self._given = {node_id: number for node_id, number in self._given.items() if seen.node(node_id) is not None}
        self._taken = set(self._given.values())
        self._last = 0
        return self._next_free()
