"""A priority queue of the nodes that pass a predicate, least loaded first (mutable, owned by node_table.py).

The heap's entries are integers: a task count in the high bits, and the node's index among the sorted ids in the low
bits. Each decision compares about twenty entries; with (count, id) tuples, these comparisons took 10% of its time.
"""

import heapq
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from pyswarm.manager.core.scheduler.node_info import NodeInfo

_INDEX_BITS: Final = 32
_INDEX_MASK: Final = (1 << _INDEX_BITS) - 1
_ONE_TASK: Final = 1 << _INDEX_BITS

ENTRIES_PER_NODE_MAX: Final = 4
"""The limit on the average number of entries per node. A node gets a new entry each time its load drops."""


class Pool:
    """Entries are updated lazily: a node that takes a task keeps its entry, so a count may be too small but never too
    large. `emptiest` corrects an entry when it reaches the top.
    """

    __slots__ = ("_count", "_heap", "_ids", "_infos")

    def __init__(self, infos: Mapping[str, NodeInfo], ids: Iterable[str], count: Callable[[NodeInfo], int]) -> None:
        """`count` returns a node's load, which must not decrease when the node takes a task."""
        self._count = count
        self._ids = sorted(ids)
        self._infos = [infos[id] for id in self._ids]
        self._heap: list[int] = []
        self._rebuild()

    def _rebuild(self) -> None:
        """Rebuild the heap with one entry for each node."""
        self._heap = [self._entry(index) for index in range(len(self._ids))]
        heapq.heapify(self._heap)

    def _entry(self, index: int) -> int:
        return self._count(self._infos[index]) << _INDEX_BITS | index

    def emptiest(self) -> NodeInfo | None:
        """Return the node with the smallest count, with ties broken by id; None when none is left."""
        heap, infos, count_of = self._heap, self._infos, self._count
        while heap:
            entry = heap[0]
            info = infos[entry & _INDEX_MASK]
            count = count_of(info)
            if entry >> _INDEX_BITS == count:
                return info
            # The node has taken tasks since: reinsert it with its current count.
            heapq.heapreplace(heap, count << _INDEX_BITS | entry & _INDEX_MASK)
        return None

    def increment_emptiest(self) -> None:
        """Count one more task for the node that `emptiest` returned, so the next call need not correct its entry."""
        heapq.heapreplace(self._heap, self._heap[0] + _ONE_TASK)

    def skip(self) -> int:
        """Remove the emptiest node from the pool. Return a number with which `put_back` restores it."""
        return heapq.heappop(self._heap) & _INDEX_MASK

    def put_back(self, indexes: Iterable[int]) -> None:
        for index in indexes:
            heapq.heappush(self._heap, self._entry(index))

    def load_decreased(self, node_id: str) -> None:
        """Add an entry with the node's lower load, if it is in this pool. `emptiest` corrects the old entry."""
        index = bisect_left(self._ids, node_id)
        if index == len(self._ids) or self._ids[index] != node_id:
            return
        if len(self._heap) < ENTRIES_PER_NODE_MAX * len(self._ids):
            self.put_back([index])
        else:
            self._rebuild()


class PreferenceTree:
    """One pool for each combination of values of the labels that a service is spread over."""

    def __init__(
        self,
        infos: Mapping[str, NodeInfo],
        branches: Mapping[tuple[str, ...], Iterable[str]],
        count: Callable[[NodeInfo], int],
    ) -> None:
        self.pools = {branch: Pool(infos, ids, count) for branch, ids in branches.items()}
        self.branch_of = {id: branch for branch, ids in branches.items() for id in ids}

    def load_decreased(self, node_id: str) -> None:
        if (branch := self.branch_of.get(node_id)) is not None:
            self.pools[branch].load_decreased(node_id)
