"""Revalidate a plan against a newer snapshot, and split it into Raft entries by slot (pure).

Deciding on a large service takes a while, and its tasks change meanwhile. The decision on a slot in which any task has
changed may now be wrong, so it is dropped and made again; the whole plan is dropped if the service itself has changed.
The rest is written as decided: slots depend on each other only through the number that may be disrupted at once, and
disrupting fewer is always allowed. Canary steps do make slots interdependent, since one slot may be updated because
another lost its canary task, so such a service is decided again entirely. A task's progress towards RUNNING does not
count as a change.

The changes for one slot are written atomically, because half of them would be misread: a task that was shut down and
has no successor means that its slot was given up.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain

from msgspec.structs import replace

from pyswarm.common.rules.tasks.slot_history import SlotKey, slot_key
from pyswarm.common.rules.tasks.task_waits import current_update_config
from pyswarm.manager.core.tasks.prefetch import prefetch_state
from pyswarm.manager.store.batch import ATOMIC_PART_BYTES, parts
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import PrefetchState, TaskState


def still_valid(
    changes: Sequence[Change],
    service_id: str,
    *,
    then: Snapshot,
    now: Snapshot,
    own: Collection[tuple[str, int]] = (),
    touched: Collection[str] | None = None,
) -> tuple[Change, ...]:
    """Return the `changes` decided on snapshot `then` that are still valid on snapshot `now`, rebased onto it.

    The plan's own writes are not conflicts: `own` holds their ids and resulting versions. A version alone is not
    enough, because other writes may have shared the same Raft entry. `touched` lists the service's tasks that were
    written between the two snapshots. With it, the cost is proportional to the changes; without it, all tasks are
    compared.
    """
    if then.version == now.version:
        return tuple(changes)

    service = now.service(service_id)
    version = _version_of(service)
    is_service_changed = version != _version_of(then.service(service_id)) and (service_id, version) not in own
    if is_service_changed:
        return ()

    if touched is None:
        touched = {task.id for snapshot in (then, now) for task in snapshot.tasks_of_service(service_id)}
    changed_slots = {_slot(service, task) for task in _changed_tasks(touched, then, now, own)}

    rebased = []
    for change in changes:
        if (current := _rebased(now, change, then)) is not None:
            rebased.append(current)
        elif (slot := _slot_of(change, service, then)) is not None:
            changed_slots.add(slot)  # a replacement must not be written without the stop of its predecessor

    valid = tuple(change for change in rebased if _slot_of(change, service, then) not in changed_slots)
    has_dropped_changes = len(valid) < len(changes)
    if has_dropped_changes and service is not None and current_update_config(service).canary:
        return ()
    return valid


class Revalidator:
    """Tracks the tasks of a service that were written since a plan was made, examining each commit only once."""

    def __init__(self, service_id: str, then: Snapshot) -> None:
        self.version = then.version
        """All commits up to this version have been examined."""
        self.service_id = service_id
        self.then = then
        self._touched: defaultdict[SlotKey, set[str]] = defaultdict(set)

    def note(self, tasks: Iterable[Task], *, version: int) -> None:
        """Record the tasks, of any service, that were written up to `version`."""
        service = self.then.service(self.service_id)
        for task in tasks:
            if task.service_id == self.service_id:
                self._touched[_slot(service, task)].add(task.id)
        self.version = version

    def still_valid(
        self, changes: Sequence[Change], now: Snapshot, own: Collection[tuple[str, int]] = ()
    ) -> tuple[Change, ...]:
        """Like the function `still_valid`, but the cost depends only on these changes."""
        service = self.then.service(self.service_id)
        slots = {slot for change in changes if (slot := _slot_of(change, service, self.then)) is not None}
        touched = {id for slot in slots if slot in self._touched for id in self._touched[slot]}
        return still_valid(changes, self.service_id, then=self.then, now=now, own=own, touched=touched)


def by_slot(changes: Sequence[Change], service_id: str, then: Snapshot) -> tuple[Change, ...]:
    """Return `changes` grouped by slot, in order of first appearance. Changes that concern no task form one group."""
    service = then.service(service_id)
    slots: dict[SlotKey | None, list[Change]] = {}
    for change in changes:
        slots.setdefault(_slot_of(change, service, then), []).append(change)
    return tuple(chain.from_iterable(slots.values()))


def first_part(changes: Sequence[Change], service_id: str, then: Snapshot) -> tuple[Change, ...]:
    """Return the longest prefix of `changes` (ordered by `by_slot`) that fits a Raft entry and splits no slot."""
    part = next(parts(changes, bytes_max=ATOMIC_PART_BYTES))
    service = then.service(service_id)

    # Leave out the slot whose changes continue after the part.
    end = len(part)
    next_slot = _slot_of(changes[end], service, then) if end < len(changes) else None
    if next_slot is not None:
        while end and _slot_of(changes[end - 1], service, then) == next_slot:
            end -= 1
    return part[:end] or part  # a slot that fills the whole part has to be split


def affects_decisions(old: Task, new: Task) -> bool:
    """Whether a change of a task may change what is decided about its service.

    Progress towards RUNNING does not, and that is most of what agents report. A change of its listeners does
    matter if its update is waiting for a port.
    """
    if old.version == new.version:
        return False
    if not (_is_starting(old) and _is_starting(new)) or new.status.named_volumes != old.status.named_volumes:
        return True
    if new.port_wait is not None and new.status.listeners != old.status.listeners:
        return True
    return replace(new, status=old.status, version=old.version, updated_at=old.updated_at) != old


def _version_of(service: Service | None) -> int:
    return 0 if service is None else service.version


def _is_starting(task: Task) -> bool:
    return TaskState.ASSIGNED <= task.state <= TaskState.STARTING or prefetch_state(task) is PrefetchState.PULLING


def _rebased(now: Snapshot, change: Change, then: Snapshot) -> Change | None:
    """Rebase a change onto the current version of a task that has progressed in its startup.

    Returns None for a change that would have altered the task's status.
    """
    if not isinstance(change, Update) or not isinstance(change.object, Task):
        return change
    old, current = then.task(change.object.id), now.task(change.object.id)
    if old is None or current is None or current.version == change.object.version:
        return change
    was_rebased = change.object.version != old.version
    if change.object.status != old.status and not was_rebased:
        return None
    return Update(replace(change.object, status=current.status, version=current.version))


def _changed_tasks(
    touched: Collection[str], then: Snapshot, now: Snapshot, own: Collection[tuple[str, int]]
) -> Iterator[Task]:
    """Yield the tasks that other writes have changed, created or deleted in between."""
    for id in touched:
        old, new = then.task(id), now.task(id)
        if new is None:
            if old is not None:
                yield old
        elif (id, new.version) not in own and (old is None or affects_decisions(old, new)):
            yield new


def _slot(service: Service | None, task: Task) -> SlotKey:
    # The remaining tasks of a removed service are decided one by one.
    return task.id if service is None else slot_key(service, task)


def _slot_of(change: Change, service: Service | None, then: Snapshot) -> SlotKey | None:
    task = _task_of(change, then)
    return None if task is None else _slot(service, task)


def _task_of(change: Change, then: Snapshot) -> Task | None:
    if isinstance(change, Create | Update):
        return change.object if isinstance(change.object, Task) else None
    return then.task(change.id) if change.kind == "task" else None
