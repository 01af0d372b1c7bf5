"""A task's room: the reservations, generic resources and host ports that it takes on its node (pure).

orchestrator/bookings.py passes a slot's room from task to task, and scheduler/kept_rooms.py keeps others out of it.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.attempts import Booking
from pyswarm.proto.model.objects import Revision, Task
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import PortConfig, reservations_of
from pyswarm.proto.model.states import PrefetchState, PublishMode, TaskState

_ASSIGNED, _RUNNING = TaskState.ASSIGNED, TaskState.RUNNING
"""Looked up once, because every task event is compared with them."""


class Room(dict[str, int]):
    """Positive amounts by the names that `Booking` describes. A host port is a resource with one unit.

    Rooms are shared, and never changed. `Counter` has such operators too, but they take several times as long.
    """

    __slots__ = ()

    def __add__(self, other: "Room") -> "Room":
        if not (self and other):
            return self or other
        return Room(self, **{name: self.get(name, 0) + amount for name, amount in other.items()})

    def __sub__(self, other: "Room") -> "Room":
        if not other:
            return self
        if self == other:
            return NO_ROOM
        return Room({name: left for name, amount in self.items() if (left := amount - other.get(name, 0)) > 0})

    def __and__(self, other: "Room") -> "Room":
        return self - (self - other)


NO_ROOM: Final = Room()


def holds_resources(task: Task) -> bool:
    """Whether a task counts on its node. A stopping task holds its resources until it has ended."""
    return bool(task.node_id) and _ASSIGNED <= task.status.state <= _RUNNING


def booking_of(snapshot: Snapshot, task: Task) -> Booking | None:
    """Return the room that a task keeps for its slot without running in it."""
    if task.booking is not None:
        return task.booking if task.desired_state < TaskState.REMOVE else None
    # A replica's task that has ended stays wanted until the orchestrator replaces it or gives the slot up.
    awaits_successor = task.desired_state <= _RUNNING < task.status.state
    if not awaits_successor:
        return None
    was_placed = task.prefetch is None or task.prefetch.state is PrefetchState.RELEASED
    return new_booking(task.node_id, room_of(snapshot.revision_of(task))) if was_placed else None


def new_booking(node_id: str, room: Room) -> Booking | None:
    return Booking(node_id, dict(sorted(room.items()))) if node_id and room else None


def largest_room(bookings: Iterable[Booking]) -> Room:
    """Return the largest amount of each resource. A slot uses its bookings one after the other, so they overlap."""
    room = NO_ROOM
    for booking in bookings:
        room += Room(booking.amounts) - room
    return room


def room_of(revision: Revision | None) -> Room:
    return NO_ROOM if revision is None else _room_for(reservations_of(revision.task_template), revision.ports)


@lru_cache(maxsize=256)
def _room_for(reserved: Resources, ports: tuple[PortConfig, ...]) -> Room:
    amounts = scalar_amounts(reserved)
    amounts |= {f"generic {need.kind}": need.count for need in reserved.generic}
    amounts |= {f"port {number}/{protocol}": 1 for number, protocol in host_ports(ports)}
    return Room({name: amount for name, amount in amounts.items() if amount})


def scalar_amounts(resources: Resources) -> dict[str, int]:
    return {"cpus": resources.nano_cpus, "memory": resources.memory_bytes, "pids": resources.pids}


def is_port_name(name: str) -> bool:
    return name.startswith("port ")


def host_ports(ports: tuple[PortConfig, ...]) -> set[tuple[int, str]]:
    return {(p.published_port, p.protocol) for p in ports if p.publish_mode is PublishMode.HOST and p.published_port}
