"""Generic resources, such as GPUs: what a node has left, and which units a task gets (no I/O).

Counted resources are taken by number, and named ones by name in sorted order, so the same state always yields the same
decision. A task stores what it got, and gives back exactly that.
"""

import heapq
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable

from pyswarm.proto.model.resources import GenericResource

Wanted = tuple[GenericResource, ...]


class Pieces:
    """The generic resources of a node that no task holds."""

    def __init__(self, inventory: Wanted) -> None:
        self._inventory = frozenset(inventory)
        self._counted = Counter({piece.kind: piece.count for piece in inventory if not piece.name})
        self._named: defaultdict[str, set[str]] = defaultdict(set)
        self._in_order: defaultdict[str, list[str]] = defaultdict(list)
        """Heaps of names, including some that have been taken since."""
        for piece in inventory:
            if piece.name:
                self._put(piece)

    def suffice(self, wanted: Wanted) -> bool:
        return all(self.left(need.kind) >= need.count for need in wanted)

    def left(self, kind: str) -> int:
        return self._counted[kind] + (len(self._named[kind]) if kind in self._named else 0)

    def choose(self, wanted: Wanted) -> Wanted:
        """Return the units for a task; there must be enough."""
        chosen: list[GenericResource] = []
        for need in wanted:
            names = self._first(need.kind, need.count)
            if names:
                chosen += [GenericResource(need.kind, name=name) for name in names]
            else:
                chosen.append(need)
        return tuple(chosen)

    def hold(self, pieces: Collection[GenericResource]) -> bool:
        """Whether exactly these units exist and are free."""
        counts = Counter({piece.kind: piece.count for piece in pieces if not piece.name})
        are_named = all(piece.name in self._named.get(piece.kind, ()) for piece in pieces if piece.name)
        return are_named and all(self._counted[kind] >= count for kind, count in counts.items())

    def take(self, pieces: Iterable[GenericResource]) -> None:
        for piece in pieces:
            if piece.name:
                self._named[piece.kind].discard(piece.name)
            else:
                self._counted[piece.kind] -= piece.count

    def give_back(self, pieces: Iterable[GenericResource]) -> None:
        for piece in pieces:
            if not piece.name:
                self._counted[piece.kind] += piece.count
            elif piece in self._inventory:
                self._put(piece)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Pieces) and self._free() == other._free()

    __hash__ = None  # type: ignore[assignment]

    def _free(self) -> object:
        return {kind: names for kind, names in self._named.items() if names}, +self._counted

    def _put(self, piece: GenericResource) -> None:
        if piece.name not in self._named[piece.kind]:
            self._named[piece.kind].add(piece.name)
            heapq.heappush(self._in_order[piece.kind], piece.name)

    def _first(self, kind: str, count: int) -> list[str]:
        """Return the first names that are free, at most so many."""
        names, free = self._in_order[kind], self._named[kind]
        found: list[str] = []
        while names and len(found) < count:
            name = heapq.heappop(names)
            # One that was taken and given back is in there twice.
            if name in free and (not found or found[-1] != name):
                found.append(name)
        for name in found:
            heapq.heappush(names, name)
        return found
