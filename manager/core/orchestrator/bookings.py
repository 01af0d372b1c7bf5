"""Pass a slot's room on to the task that keeps it until the slot's next task is placed (pure).

The booking is written in the commit that stops or replaces the previous task, so the room is never free in between. The
scheduler removes it with the placement. A task that prefetches gets a booking of its own from the scheduler.
"""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.tasks.node_reboots import is_awaited
from pyswarm.manager.core.tasks.placement import is_drained
from pyswarm.manager.core.tasks.rooms import booking_of, holds_resources, largest_room, new_booking, room_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.attempts import Booking
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.states import TaskState


def hand_over_room(snapshot: Snapshot, slot: Slot, stored: Mapping[str, Task], *, awaits_node: bool) -> Iterator[Task]:
    """Yield the tasks whose booking changes. `slot` is the result of a decision, and `stored` has the tasks before it.

    `awaits_node` is set for the empty slot of a global service that gets a task when its node is back.
    """
    tasks = [task for task in slot.tasks if not task.is_prefetching]
    keeper = _keeper(tasks, awaits_node=awaits_node)
    for task in tasks:
        booking = None
        if task is keeper:
            booking = _inherited_booking(snapshot, task, [stored[t.id] for t in tasks if t.id in stored])
        if booking != task.booking:
            yield replace(task, booking=booking)


def keeps_room_for_reboot(snapshot: Snapshot, slot: Slot, node: Node) -> bool:
    """Whether a global service's slot outlasts the drain of its node, because that is only for a reboot."""
    is_rebooting = is_drained(node) and is_awaited(snapshot, node.id)
    return is_rebooting and any(_booked_or_held(snapshot, snapshot.task(task.id) or task) for task in slot.tasks)


def _keeper(tasks: list[Task], *, awaits_node: bool) -> Task | None:
    if awaits_node:
        return next(task for task in reversed(tasks) if task.desired_state < TaskState.REMOVE)
    live = [task for task in tasks if task.is_live]
    return live[-1] if live and not any(map(holds_resources, live)) else None


def _inherited_booking(snapshot: Snapshot, keeper: Task, before: list[Task]) -> Booking | None:
    # A slot that was on two nodes keeps the node of its newest wanted task. A cancelled prefetch counts least.
    before = sorted(before, key=lambda task: task.is_wanted and (task.id == keeper.id or not task.is_prefetching))
    bookings = [booking for task in before if (booking := _booked_or_held(snapshot, task)) is not None]
    if not bookings:
        return None

    node_id = bookings[-1].node_id
    room = largest_room(booking for booking in bookings if booking.node_id == node_id)
    if keeper.is_live:
        # It gives up what it does not need, which another service's update may be waiting for.
        room &= room_of(snapshot.revision_of(keeper))
    return new_booking(node_id, room)


def _booked_or_held(snapshot: Snapshot, task: Task) -> Booking | None:
    if task.booking is None and holds_resources(task) and task.desired_state < TaskState.REMOVE:
        return new_booking(task.node_id, room_of(snapshot.revision_of(task)))
    return booking_of(snapshot, task)
