"""Choose which slots a replicated service adds or removes to reach its replica count (pure).

An ordinary service fills the lowest free numbers, and removes the slots whose loss matters least. A service with stable
slots always arrives at the numbers 1 to N. If it is ordered, a slot gets its first task when the slot below is ready.
The order applies to nothing else: slots that exist are restarted independently, because after a power failure the
members of a quorum become ready only together.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from heapq import heapify, heappop, heappush
from itertools import islice

from msgspec import Struct

from pyswarm.common.rules.tasks.slot_history import SlotKey
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.tasks.placement import is_stopping
from pyswarm.manager.core.volumes.locations import locations_of_service
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import StableSlots, TaskState

_Group = tuple[bool, str]
"""A group of slots: whether they are running, and their node's id ("" for slots without a node)."""

_RemovalKey = tuple[bool, int, int, str]


class ScalingStep(Struct, frozen=True):
    """The slots to add and remove now. If the next step waits, `wait` gives the reason and `awaited` the slot."""

    add: tuple[int, ...] = ()
    remove: tuple[Slot, ...] = ()
    wait: str = ""
    awaited: int = 0


def decide_scaling(snapshot: Snapshot, service: Service, slots: Mapping[SlotKey, Slot], desired: int) -> ScalingStep:
    """Return the next step from `slots`, which are in ascending order, towards `desired` replicas."""
    if not slots and desired == 1 and (recorded := _slots_with_data(snapshot, service)):
        return ScalingStep(add=(min(recorded),))
    if len(slots) < desired:
        return _scale_up(service, slots, desired)
    if service.spec.stable_slots is StableSlots.UNSET:
        return _scale_down(service, slots, desired)
    return _remove_highest(snapshot, service, slots, desired)


def slot_being_removed(snapshot: Snapshot, tasks: Iterable[Task], slots: Mapping[SlotKey, Slot]) -> int:
    """Return the number of a slot that was removed and whose task may still run; 0 if there is none."""
    return max((task.slot for task in tasks if task.slot not in slots and is_stopping(snapshot, task)), default=0)


def _slots_with_data(snapshot: Snapshot, service: Service) -> list[int]:
    """An only replica need not have had the first slot, and its anonymous volumes are named after its number."""
    name = service.spec.name
    if service.spec.stable_slots or not service.keeps.named_volumes:
        return []
    uses = (use for location in locations_of_service(snapshot, name) for use in location.slots)
    return [use.slot for use in uses if use.service_name == name and use.replica_volume and use.slot]


def _scale_up(service: Service, slots: Mapping[SlotKey, Slot], desired: int) -> ScalingStep:
    free_numbers = (number for number in range(1, desired + 1) if number not in slots)
    if service.spec.stable_slots is StableSlots.ORDERED:
        return _add_in_order(slots, next(free_numbers))
    return ScalingStep(add=tuple(islice(free_numbers, desired - len(slots))))


def _scale_down(service: Service, slots: Mapping[SlotKey, Slot], desired: int) -> ScalingStep:
    """Remove the surplus of an ordinary service, if it has one."""
    surplus = len(slots) - desired
    if not surplus:
        return ScalingStep()
    if has_cluster_mount(service.spec.task_template) or service.keeps.named_volumes:
        return ScalingStep(remove=tuple(slots.values())[desired:])  # so that users can predict which volumes stay
    return ScalingStep(remove=tuple(slots_to_remove(slots, surplus)))


def _remove_highest(snapshot: Snapshot, service: Service, slots: Mapping[SlotKey, Slot], desired: int) -> ScalingStep:
    """Remove the stable slots whose numbers are above `desired`, from the top."""
    out_of_range = [slot for slot in slots.values() if int(slot.key) > desired][::-1]
    if not out_of_range:
        return ScalingStep()

    surplus = len(slots) - desired
    if surplus and service.spec.stable_slots is StableSlots.PARALLEL:
        return ScalingStep(remove=tuple(out_of_range[:surplus]))

    # Otherwise one at a time.
    highest = out_of_range[0]
    if stopping := slot_being_removed(snapshot, snapshot.tasks_of_service(service.id), slots):
        return ScalingStep(wait=f"slot {highest.key} is removed when slot {stopping} has stopped", awaited=stopping)
    return ScalingStep(remove=(highest,)) if surplus else _close_gap(slots, out_of_range)


def _add_in_order(slots: Mapping[SlotKey, Slot], number: int) -> ScalingStep:
    below = slots.get(number - 1)
    if below is None or _is_ready_or_done(below):
        return ScalingStep(add=(number,))
    return ScalingStep(wait=f"slot {number} starts when slot {number - 1} is ready", awaited=number - 1)


def _close_gap(slots: Mapping[SlotKey, Slot], out_of_range: list[Slot]) -> ScalingStep:
    """The count is right but the numbers have gaps, as when stable slots are first turned on.

    One slot with too high a number is removed at a time, which makes the next decision fill the lowest gap.
    """
    if idle := [slot for slot in out_of_range if not slot.is_ready]:
        return ScalingStep(remove=(idle[0],))
    if unready := next((int(key) for key, slot in slots.items() if not _is_ready_or_done(slot)), 0):
        wait = f"slot {out_of_range[0].key} is replaced by one with a lower number when slot {unready} is ready"
        return ScalingStep(wait=wait, awaited=unready)
    return ScalingStep(remove=(out_of_range[0],))


def _is_ready_or_done(slot: Slot) -> bool:
    """A completed task that is not restarted counts too: it will never be ready, but it has not failed."""
    return slot.is_ready or (not slot.live and slot.newest.state is TaskState.COMPLETE)


def slots_to_remove(slots: Mapping[SlotKey, Slot], count: int) -> list[Slot]:
    """Choose `count` slots to remove from an ordinary service's, which are in ascending order.

    First those that do not run, then those on the nodes with the most tasks of the service, then the highest numbers. A
    node's count changes with each slot removed there, so the heap holds nodes rather than slots: a removal makes one
    entry stale, not one for each slot on the node.
    """
    load = Counter(task.node_id for slot in slots.values() for task in slot.live)
    groups: dict[_Group, list[Slot]] = {}
    for slot in slots.values():
        # In the middle of an update a slot is on two nodes, and counts as being on the fuller one.
        for node_id in dict.fromkeys(task.node_id for task in slot.live) or ("",):
            groups.setdefault((slot.is_running, node_id), []).append(slot)

    def removal_key(group: _Group) -> _RemovalKey:
        is_running, node_id = group
        return (is_running, -load[node_id], -int(groups[group][-1].key), node_id)

    queue = [removal_key(group) for group in groups]
    heapify(queue)
    chosen: dict[SlotKey, Slot] = {}
    while len(chosen) < count:
        entry = heappop(queue)
        is_running, _, _, node_id = entry
        group = (is_running, node_id)

        remaining = groups[group]
        while remaining and remaining[-1].key in chosen:
            remaining.pop()
        if not remaining:
            continue

        # Nodes only get emptier, so a stale entry can only rank its slots too early for removal.
        if removal_key(group) == entry:
            slot = remaining.pop()
            chosen[slot.key] = slot
            load.subtract(task.node_id for task in slot.live)
        if remaining:
            heappush(queue, removal_key(group))
    return list(chosen.values())
