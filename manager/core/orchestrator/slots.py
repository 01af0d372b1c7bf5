"""A service's tasks grouped by slot, and the slot queries that the reconcilers use (pure).

A slot is a replica's number, or the node's id for a global service. It outlives its tasks: a restart or an update puts
a new task into the same slot.
"""

from collections.abc import Collection, Iterable, Mapping

from msgspec import Struct

from pyswarm.common.rules.tasks.slot_health import is_ready
from pyswarm.common.rules.tasks.slot_history import SlotKey, age_key, without_history
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState


class Slot(Struct, frozen=True):
    """The tasks of one slot, oldest first; made by `slot_of`. Those that are wanted and not dead are `live`."""

    key: SlotKey
    tasks: tuple[Task, ...]
    live: tuple[Task, ...]
    is_running: bool

    @property
    def newest(self) -> Task:
        return self.tasks[-1]

    @property
    def is_ready(self) -> bool:
        """Whether a task runs and passes its readiness check."""
        return self.is_running and any(map(is_ready, self.live))

    @property
    def is_kept(self) -> bool:
        """Whether the slot still belongs to the service: not all its tasks are to be removed."""
        return bool(self.live) or any(t.desired_state < TaskState.REMOVE for t in self.tasks)


def slot_of(key: SlotKey, tasks: tuple[Task, ...]) -> Slot:
    """Return the slot that holds `tasks`, which must be sorted oldest first."""
    if len(tasks) == 1:
        # Fast path: nearly every slot has one task.
        is_live = tasks[0].is_live
        return Slot(key, tasks, tasks if is_live else (), is_live and tasks[0].status.state is TaskState.RUNNING)
    live = tuple([t for t in tasks if t.is_live])
    return Slot(key, tasks, live, any(t.status.state is TaskState.RUNNING for t in live))


def slots_of(service: Service, tasks: Iterable[Task]) -> Mapping[SlotKey, Slot]:
    """Return the kept slots of a service by key, in ascending order, without their history."""
    return SlotTable(service, without_history(service, list(tasks))).slots


class SlotTable:
    """The slots of a service while a decision changes its tasks. Only changed slots are recomputed."""

    def __init__(self, service: Service, tasks: Iterable[Task]) -> None:
        self._is_per_node = service.spec.mode.is_per_node
        self._members: dict[SlotKey, dict[str, Task]] = {}
        self._changed: set[SlotKey] = set()
        self._slots: dict[SlotKey, Slot] = {}
        for task in tasks:
            self.put(task)

    def put(self, task: Task) -> None:
        """Add a task to its slot, or replace its earlier state."""
        key = task.node_id if self._is_per_node else task.slot
        members = self._members.get(key)
        if members is None:
            self._members[key] = {task.id: task}
        else:
            members[task.id] = task
        self._changed.add(key)

    def tasks_in(self, key: SlotKey) -> Collection[Task]:
        return self._members.get(key, {}).values()

    @property
    def slots(self) -> Mapping[SlotKey, Slot]:
        """A copy of the kept slots by key, in ascending order. Later changes do not affect it."""
        if self._changed:
            slots = dict(self._slots)
            for key in self._changed:
                slot = slot_of(key, _by_age(self._members[key].values()))
                if slot.is_kept:
                    slots[key] = slot
                else:
                    slots.pop(key, None)
            self._changed = set()
            if slots.keys() != self._slots.keys():
                # The keys are comparable, because they are either all numbers or all node ids.
                slots = {key: slots[key] for key in sorted(slots)}
            self._slots = slots
        return self._slots

    def free(self) -> None:
        """Free the slots one by one: freeing thousands at once would block other threads (manager/memory.py)."""
        while self._members:
            self._members.popitem()
        while self._slots:
            self._slots.popitem()


def _by_age(tasks: Collection[Task]) -> tuple[Task, ...]:
    if len(tasks) == 1:
        return tuple(tasks)
    return tuple(sorted(tasks, key=age_key))
