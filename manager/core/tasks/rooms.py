"""A task's room: the reservations, generic resources and host ports that it takes on its node (pure).

orchestrator/bookings.py passes a slot's room from task to task, and scheduler/kept_rooms.py keeps others out of it.
"""

from collections import Counter
from collections.abc import Iterable

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.bookings import Booking
from pyswarm.proto.model.objects import Revision, Task
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import PortConfig, reservations_of
from pyswarm.proto.model.states import PrefetchState, PublishMode, TaskState

Room = Counter[str]
"""Amounts by the names that `Booking` describes. A host port is a resource with one unit."""

_ASSIGNED, _RUNNING = TaskState.ASSIGNED, TaskState.RUNNING
"""Looked up once, because every task event is compared with them."""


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
    room: Room = Counter()
    for booking in bookings:
        room |= Counter(booking.amounts)
    return room


def room_of(revision: Revision | None) -> Room:
    if revision is None:
        return Counter()
    reserved = reservations_of(revision.task_template)
    amounts = scalar_amounts(reserved)
    amounts |= {f"generic {need.kind}": need.count for need in reserved.generic}
    amounts |= {f"port {number}/{protocol}": 1 for number, protocol in host_ports(revision.ports)}
    return Counter({name: amount for name, amount in amounts.items() if amount})


def scalar_amounts(resources: Resources) -> dict[str, int]:
    return {"cpus": resources.nano_cpus, "memory": resources.memory_bytes, "pids": resources.pids}


def is_port_name(name: str) -> bool:
    return name.startswith("port ")


def host_ports(ports: tuple[PortConfig, ...]) -> set[tuple[int, str]]:
    return {(p.published_port, p.protocol) for p in ports if p.publish_mode is PublishMode.HOST and p.published_port}
