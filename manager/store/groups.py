"""Secondary indexes: groups of object ids, such as a service's or a node's tasks (pure).

A group holds ids rather than objects, because most writes change an object but not its group. Readers want a group
sorted. The sort key does not change while an object stays in its group, so the order is computed once per group
version, on first read.
"""

from collections.abc import Callable, Collection, Iterable, Iterator

from immutables import Map, MapMutation

Move = tuple[str, str, str]
"""An id, the group that it leaves and the group that it joins."""


class Group:
    """A set of ids. Immutable, except for its cached order."""

    __slots__ = ("_order", "ids")

    def __init__(self, ids: Map[str, None] = Map()) -> None:  # noqa: B008 - immutable
        self.ids = ids
        self._order: tuple[str, ...] | None = None

    def in_order(self, sort: Callable[[Collection[str]], tuple[str, ...]]) -> tuple[str, ...]:
        """Return the ids ordered by `sort`, which is called once. A change to its sort keys must create a new group."""
        if self._order is None:
            # Two threads may both do this; they get the same result.
            self._order = sort(self.ids)
        return self._order

    def __iter__(self) -> Iterator[str]:
        return iter(self.ids)

    def __len__(self) -> int:
        return len(self.ids)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Group) and self.ids == other.ids

    __hash__ = None  # type: ignore[assignment]


class GroupsDraft:
    """A mutable draft of an index of ids by group. The group "" means none, and is not stored."""

    def __init__(self, base: Map[str, Group]) -> None:
        self._base = base
        self._mutations: dict[str, MapMutation[str, None]] = {}

    def move(self, moves: Iterable[Move]) -> None:
        for id, from_group, to_group in moves:
            if from_group != to_group:
                if from_group:
                    del self._mutation_of(from_group)[id]
                if to_group:
                    self._mutation_of(to_group)[id] = None

    def reorder(self, group: str) -> None:
        """Invalidate the group's cached order."""
        if group:
            self._mutation_of(group)

    def finish(self) -> Map[str, Group]:
        if not self._mutations:
            return self._base
        groups = self._base.mutate()
        for name, mutation in self._mutations.items():
            ids = mutation.finish()
            if ids:
                groups[name] = Group(ids)
            else:
                groups.pop(name, None)
        return groups.finish()

    def _mutation_of(self, group: str) -> MapMutation[str, None]:
        mutation = self._mutations.get(group)
        if mutation is None:
            existing = self._base.get(group)
            mutation = self._mutations[group] = (Map() if existing is None else existing.ids).mutate()
        return mutation


class CountsDraft:
    """A mutable draft of an index that stores only each group's size. The group "" is not counted."""

    def __init__(self, base: Map[str, int]) -> None:
        self._counts = base.mutate()

    def move(self, moves: Iterable[Move]) -> None:
        """Count ids in one group instead of another."""
        for _, from_group, to_group in moves:
            if from_group != to_group:
                self._add(from_group, -1)
                self._add(to_group, 1)

    def reorder(self, group: str) -> None:
        """Does nothing, because counts have no order."""

    def finish(self) -> Map[str, int]:
        """End the draft and return the nonzero counts."""
        return self._counts.finish()

    def _add(self, group: str, delta: int) -> None:
        if not group:
            return
        count = self._counts.get(group, 0) + delta
        if count:
            self._counts[group] = count
        else:
            del self._counts[group]
