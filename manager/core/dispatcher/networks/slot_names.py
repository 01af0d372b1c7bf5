"""Keep a slot's DNS names on its old task while the replacement waits (pure).

This is the only part of a view that depends on two tasks. The store has no index by slot, so the contributions of tasks
with task aliases are kept here; other tasks never get here.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.networks.contribution import Contribution
from pyswarm.manager.core.dispatcher.networks.views import SlotId

Swap = tuple[Contribution | None, Contribution | None]


class SlotNames:
    def __init__(self) -> None:
        self._slots: dict[SlotId, dict[str, Contribution]] = {}
        self.task_ids: set[str] = set()

    def swap(self, task_id: str, old: Contribution | None, new: Contribution | None) -> list[Swap]:
        """Record a task's new contribution. Return the old and new effective contributions in its slot."""
        slots = {c.slot for c in (old, new) if c is not None and c.slot is not None}
        before = {task_id: old, **self._effective(slots)}
        if old is not None and old.slot is not None:
            self.task_ids.remove(task_id)
            del self._slots[old.slot][task_id]
            if not self._slots[old.slot]:
                del self._slots[old.slot]
        if new is not None and new.slot is not None:
            self.task_ids.add(task_id)
            self._slots.setdefault(new.slot, {})[task_id] = new
        after = {task_id: new, **self._effective(slots)}
        return [(before[id], after[id]) for id in sorted(after) if before[id] != after[id]]

    def _effective(self, slots: Iterable[SlotId]) -> dict[str, Contribution]:
        effective: dict[str, Contribution] = {}
        for slot in slots:
            members = self._slots.get(slot, {})
            is_occupied = any(member.waiting_endpoints is None for member in members.values())
            for id, member in members.items():
                waiting = member.waiting_endpoints
                effective[id] = replace(member, endpoints=waiting) if is_occupied and waiting is not None else member
        return effective
