"""Hierarchical priority queue: the best leaf of a tree that is compared level by level (mutable, for one decision).

Node labels form a tree: regions contain zones, and zones contain nodes. To find the emptiest zone of the emptiest
region, regions are compared first, then their zones. Placing a task changes the load of one leaf and its ancestors, at
a cost logarithmic in the number of their siblings.
"""

import heapq
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any

Path = tuple[str, ...]
"""The path to a leaf or an inner node; () is the root."""

Key = tuple[Any, ...]


class Ranking:
    """An increase in load need not be reported, because `best` rereads the loads. A decrease needs `load_decreased`."""

    def __init__(self, leaves: Iterable[Path], load_of: Callable[[Path], Any]) -> None:
        """`load_of` returns the load of a leaf or an inner node. The lowest comes first; ties are broken by name."""
        self._load_of = load_of
        children: defaultdict[Path, set[Path]] = defaultdict(set)
        self._leaves = set(leaves)
        for leaf in self._leaves:
            for depth in range(len(leaf)):
                children[leaf[:depth]].add(leaf[: depth + 1])
        self._queues: dict[Path, list[tuple[Key, Path]]] = {}
        # Innermost first: an inner node's key includes that of its best child.
        for path in sorted(children, key=len, reverse=True):
            queue = [(key, child) for child in children[path] if (key := self._key(child)) is not None]
            heapq.heapify(queue)
            self._queues[path] = queue

    def best(self) -> Path | None:
        """Return the leaf with the least load, None when none is left."""
        path: Path = ()
        while path in self._queues:
            front = self._front(path)
            if front is None:
                return None
            path = front[1]
        return path if path in self._leaves else None

    def add(self, leaf: Path) -> None:
        """Reinsert a leaf that was removed, or whose load has decreased."""
        self._leaves.add(leaf)
        self.load_decreased(leaf)

    def remove(self, leaf: Path) -> None:
        self._leaves.discard(leaf)

    def load_decreased(self, leaf: Path) -> None:
        """Record that the load of a leaf, or of its ancestors, has decreased."""
        for depth in range(len(leaf), 0, -1):
            key = self._key(leaf[:depth]) if leaf[: depth - 1] in self._queues else None
            if key is not None:
                heapq.heappush(self._queues[leaf[: depth - 1]], (key, leaf[:depth]))

    def _key(self, path: Path) -> Key | None:
        """Return the loads from here down to the best leaf, None when there is none left."""
        if path not in self._queues:
            return (self._load_of(path),) if path in self._leaves else None
        front = self._front(path)
        return None if front is None else (self._load_of(path), *front[0])

    def _front(self, path: Path) -> tuple[Key, Path] | None:
        queue = self._queues[path]
        while queue:
            stored_key, child = queue[0]
            key = self._key(child)
            if key == stored_key:
                return queue[0]
            if key is None:
                heapq.heappop(queue)
            else:
                heapq.heapreplace(queue, (key, child))
        return None
