"""Generic resources, such as GPUs: what a node has left, and which units a task gets (pure).

Counted resources are allocated by quantity. Named resources are allocated in sorted order, so the same state always
yields the same decision. A task records the units that it was assigned, and releases exactly those.
"""

import heapq
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable

from pyswarm.proto.model.resources import GenericResource

Units = tuple[GenericResource, ...]


class GenericResourcePool:
    """The generic resources of a node that no task holds."""

    def __init__(self, inventory: Units) -> None:
        self._inventory = frozenset(inventory)
        self._counted = Counter({unit.kind: unit.count for unit in inventory if not unit.name})
        self._named: defaultdict[str, set[str]] = defaultdict(set)
        self._name_heaps: defaultdict[str, list[str]] = defaultdict(list)
        """Heaps of names, including some that have been taken since."""
        for unit in inventory:
            if unit.name:
                self._put(unit)

    def left(self, kind: str) -> int:
        return self._counted[kind] + (len(self._named[kind]) if kind in self._named else 0)

    def choose(self, requested: Units) -> Units:
        """Return the units to assign to a task. The caller has checked that enough are free."""
        chosen: list[GenericResource] = []
        for need in requested:
            names = self._first_free_names(need.kind, need.count)
            if names:
                chosen += [GenericResource(need.kind, name=name) for name in names]
            else:
                chosen.append(need)
        return tuple(chosen)

    def are_free(self, units: Collection[GenericResource]) -> bool:
        """Whether exactly these units exist and are free."""
        counts = Counter({unit.kind: unit.count for unit in units if not unit.name})
        are_names_free = all(unit.name in self._named.get(unit.kind, ()) for unit in units if unit.name)
        return are_names_free and all(self._counted[kind] >= count for kind, count in counts.items())

    def take(self, units: Iterable[GenericResource]) -> None:
        for unit in units:
            if unit.name:
                self._named[unit.kind].discard(unit.name)
            else:
                self._counted[unit.kind] -= unit.count

    def release(self, units: Iterable[GenericResource]) -> None:
        for unit in units:
            if not unit.name:
                self._counted[unit.kind] += unit.count
            elif unit in self._inventory:
                self._put(unit)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, GenericResourcePool) and self._free() == other._free()

    __hash__ = None  # type: ignore[assignment]

    def _free(self) -> object:
        return {kind: names for kind, names in self._named.items() if names}, +self._counted

    def _put(self, unit: GenericResource) -> None:
        if unit.name not in self._named[unit.kind]:
            self._named[unit.kind].add(unit.name)
            heapq.heappush(self._name_heaps[unit.kind], unit.name)

    def _first_free_names(self, kind: str, count: int) -> list[str]:
        """Return the first free names, up to the requested count."""
        names, free = self._name_heaps[kind], self._named[kind]
        first: list[str] = []
        while names and len(first) < count:
            name = heapq.heappop(names)
            # A name that was taken and released is in the heap twice.
            if name in free and (not first or first[-1] != name):
                first.append(name)
        for name in first:
            heapq.heappush(names, name)
        return first
