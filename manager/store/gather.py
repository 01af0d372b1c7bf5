"""Evaluate a list of independent decisions, and find the prefix that can be committed as one entry (pure).

Each decision sees the result of the earlier ones, so order is preserved. The prefix ends at a decision that fails,
changes nothing, writes an object that an earlier one touched, or expects one that an earlier one wrote; the caller must
decide that one again on a fresh snapshot. Any number of decisions may expect the same object. Versions are checked for
all of them together when the entry is applied; manager/api/control/writes.py does the writing.
"""

from collections.abc import Callable, Sequence

from msgspec import Struct

from pyswarm.manager.store.batch import CHANGES_PER_PART
from pyswarm.manager.store.changes import Change, Create, Delete, Expect, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import SwarmError

Decide = Callable[[Snapshot], Plan]


class MergedPlans(Struct, frozen=True):
    """The plans of the first decisions of a list, to be committed as one."""

    plans: tuple[Plan, ...] = ()

    @property
    def changes(self) -> tuple[Change, ...]:
        return tuple(change for plan in self.plans for change in plan.changes)


def gather(snapshot: Snapshot, decisions: Sequence[Decide], *, changes_max: int = CHANGES_PER_PART) -> MergedPlans:
    """Return the plans of the longest prefix of `decisions` that can be committed as one entry."""
    plans: list[Plan] = []
    written: set[str] = set()
    expected: set[str] = set()
    size = 0
    for decide in decisions:
        try:
            plan = decide(snapshot)
        except SwarmError:
            # This snapshot may be stale. The caller retries the decision alone, on the current one.
            break
        expects = {change.id for change in plan.changes if isinstance(change, Expect)}
        writes = {_id_of(change) for change in plan.changes if not isinstance(change, Expect)}
        size += len(plan.changes)
        if not writes or writes & (written | expected) or expects & written or (plans and size > changes_max):
            break
        plans.append(plan)
        written |= writes
        expected |= expects
        snapshot = snapshot.with_changes(plan.changes, version=snapshot.version + 1)
    return MergedPlans(tuple(plans))


def _id_of(change: Create | Update | Delete) -> str:
    return change.object.id if isinstance(change, Create | Update) else change.id
