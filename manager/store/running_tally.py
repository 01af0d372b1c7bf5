"""Incremental update of the store's tally (digest.py), from the objects that have changed (no I/O).

Hashing is deferred: a fingerprint costs as much as storing the object, and a task changes six times within seconds.
Events are queued, and processed in batches of thousands when a checkpoint is needed; only an object's first and last
event in a batch matter. The tally of a state does not depend on when it is computed.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from pyswarm.manager.store.apply import State
from pyswarm.manager.store.digest import TALLY_MASK, tally
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.objects import Object

BEHIND_MAX: Final = 131_072
"""Events that may be queued unprocessed: about 50 MiB."""


class RunningTally:
    """Not thread-safe by itself: the store holds its lock."""

    def __init__(self, objects_tally: int = 0) -> None:
        self.value = objects_tally
        self.behind = 0
        """How many events are not in `value` yet."""
        self.wanted = 0
        """How many states wait for their tally."""
        self._entries: deque[tuple[tuple[Event, ...], State | None]] = deque()

    def record(self, events: tuple[Event, ...], wanted: State | None = None) -> None:
        """Queue an entry's events, and the resulting state if its tally is needed."""
        if events or wanted is not None:
            self._entries.append((events, wanted))
            self.behind += _steps(events)
            self.wanted += wanted is not None

    def count(self, steps: int) -> list[tuple[State, int]]:
        """Process at least `steps` events, or all of them.

        Returns the requested states that were reached, with their tallies.
        """
        results: list[tuple[State, int]] = []
        batch: list[Event] = []
        until = self.behind - steps
        while self._entries and self.behind > until:
            events, wanted = self._entries.popleft()
            self.behind -= _steps(events)
            batch += events
            if wanted is not None:
                self._apply_events(batch)
                batch.clear()
                self.wanted -= 1
                results.append((wanted, self.value))
        self._apply_events(batch)
        return results

    def _apply_events(self, events: Iterable[Event]) -> None:
        first: dict[tuple[Kind, str], Object | None] = {}
        last: dict[tuple[Kind, str], Object | None] = {}
        for event in events:
            key = (event.kind, event.object.id)
            first.setdefault(key, event.old)
            last[key] = event.object if event.action != "delete" else None
        removed = tally([object for object in first.values() if object is not None])
        added = tally([object for object in last.values() if object is not None])
        self.value = (self.value + added - removed) & TALLY_MASK


def _steps(events: tuple[Event, ...]) -> int:
    # An entry with no events still occupies a queue slot.
    return len(events) or 1
