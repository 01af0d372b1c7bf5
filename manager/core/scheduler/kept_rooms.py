"""The room that slots keep on each node for their next tasks (mutable, owned by node_table.py).

A slot keeps what it has booked on a node, less what its own tasks still hold there, so nothing is counted twice. The
filters subtract that from the node's free capacity. The table is empty while no replica is between two tasks.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TypeVar

from pyswarm.manager.core.tasks.rooms import NO_ROOM, Room, booking_of, holds_resources, largest_room, room_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.attempts import Booking
from pyswarm.proto.model.objects import Task

_SlotId = tuple[str, int | str]
"""A service's id, and the number of a replica or the node of a global service's task."""

_Key = TypeVar("_Key")


@dataclass(slots=True)
class _SlotRoom:
    """One slot on one node. The keys are task ids."""

    held: dict[str, Room]
    bookings: dict[str, Booking] = field(default_factory=dict)
    kept: Room = field(default_factory=Room)


class KeptRooms:
    def __init__(self) -> None:
        self.slots: dict[_SlotId, dict[str, _SlotRoom]] = {}
        """The slots that have bookings, each by node id."""
        self.freed_node_ids: set[str] = set()
        """The nodes on which a booking has ended since this was last cleared."""
        self._totals: dict[str, Room] = {}
        self._service_totals: dict[tuple[str, str], Room] = {}
        self._unclaimed: dict[str, Room] | None = None
        """Within `claiming`, this replaces `_totals` for the nodes on which the claiming slots keep room."""

    # -- queries

    def kept_from(self, service_id: str, node_id: str) -> Room:
        """Return the room on a node that a task of the service may not use.

        Outside `claiming` the question is about no particular slot, so the service's own room counts as usable.
        """
        total = self._totals.get(node_id)
        if total is None:
            return NO_ROOM
        if self._unclaimed is not None:
            return self._unclaimed.get(node_id, total)
        return total - self._service_totals.get((service_id, node_id), NO_ROOM)

    def kept_for(self, task: Task) -> dict[str, Room]:
        """Return the room that the task's slot keeps, by node id."""
        return {node_id: room.kept for node_id, room in self.slots.get(_slot_id(task), {}).items() if room.kept}

    @contextmanager
    def claiming(self, tasks: Iterable[Task], free_amount: Callable[[str, str], int]) -> Iterator[None]:
        """Let the filters accept the room of these tasks' slots, and of no other slot.

        `free_amount` takes a node's id and a resource's name.
        """
        claimed: dict[str, Room] = {}
        for task in tasks:
            for node_id, room in self.kept_for(task).items():
                claimed[node_id] = claimed.get(node_id, NO_ROOM) + room

        unclaimed = {}
        for node_id, own in claimed.items():
            total = self._totals[node_id]
            # A node that has shrunk is overbooked. The first claim wins, or else all would wait for each other.
            available = Room(total, **{name: min(total[name], free_amount(node_id, name)) for name in own})
            unclaimed[node_id] = available - own

        self._unclaimed = unclaimed
        try:
            yield
        finally:
            self._unclaimed = None

    # -- updates

    def task_changed(self, task: Task, snapshot: Snapshot, *, is_deleted: bool = False) -> None:
        booking = None if is_deleted else booking_of(snapshot, task)
        if booking is None and not self.slots:
            return
        slot_id = _slot_id(task)
        if booking is not None and booking.node_id not in self.slots.setdefault(slot_id, {}):
            self.slots[slot_id][booking.node_id] = _SlotRoom(_held_by_slot(snapshot, task, booking.node_id))

        for node_id, room in list(self.slots.get(slot_id, {}).items()):
            previous = room.bookings.pop(task.id, None)
            if previous is not None and previous != booking:
                self.freed_node_ids.add(node_id)
            if booking is not None and booking.node_id == node_id:
                room.bookings[task.id] = booking

            room.held.pop(task.id, None)
            if not is_deleted and task.node_id == node_id and holds_resources(task):
                room.held[task.id] = room_of(snapshot.revision_of(task))
            self._recount(slot_id, node_id)

    def task_placed(self, task: Task, node_id: str, needed: Room) -> None:
        """Count a placement that is not written yet. A booking on another node stays, because the write may fail."""
        slot_id = _slot_id(task)
        if (room := self.slots.get(slot_id, {}).get(node_id)) is not None:
            room.held[task.id] = needed
            self._recount(slot_id, node_id)

    def roll_back(self, task: Task, node_id: str) -> None:
        slot_id = _slot_id(task)
        if (room := self.slots.get(slot_id, {}).get(node_id)) is not None:
            room.held.pop(task.id, None)
            self._recount(slot_id, node_id)

    def _recount(self, slot_id: _SlotId, node_id: str) -> None:
        rooms = self.slots[slot_id]
        room = rooms[node_id]
        kept = largest_room(room.bookings.values()) - sum(room.held.values(), NO_ROOM)
        if kept != room.kept:
            _update_total(self._totals, node_id, old=room.kept, new=kept)
            _update_total(self._service_totals, (slot_id[0], node_id), old=room.kept, new=kept)
            room.kept = kept

        if not room.bookings:
            del rooms[node_id]
        if not rooms:
            del self.slots[slot_id]


def _slot_id(task: Task) -> _SlotId:
    return task.service_id, task.slot or task.node_id


def _held_by_slot(snapshot: Snapshot, task: Task, node_id: str) -> dict[str, Room]:
    ids = min(snapshot.ids_by(Task, "node", node_id), snapshot.ids_by(Task, "service", task.service_id), key=len)
    held = {}
    for other in filter(None, map(snapshot.task, ids)):
        is_of_slot = other.slot == task.slot and other.service_id == task.service_id
        if is_of_slot and other.node_id == node_id and holds_resources(other):
            held[other.id] = room_of(snapshot.revision_of(other))
    return held


def _update_total(totals: dict[_Key, Room], key: _Key, *, old: Room, new: Room) -> None:
    if total := totals.pop(key, NO_ROOM) - old + new:
        totals[key] = total
