"""Apply a list of changes to the tables atomically, or raise a conflict (pure).

Every check is made against the state before the entry, so the order of changes within an entry does not affect them.
There is one deliberate exception: names and addresses are checked against the state after the entry, so that one entry
may delete a service and create another with the same name.
"""

from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.manager.store.changes import Change, Create, Expect, Update
from pyswarm.manager.store.conflict import Conflict, InvalidChanges
from pyswarm.manager.store.interning import intern_strings
from pyswarm.manager.store.kinds import KIND_OF, KINDS_BY_NAME, Kind, name_key
from pyswarm.manager.store.tables import Draft, Tables, position_of
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Task

Action = Literal["create", "update", "delete"]

_NODES, _TASKS = position_of("node"), position_of("task")
_KIND_AND_ACTION: Final = attrgetter("kind", "action")
_NAMED: Final = frozenset(kind.name for kind in KINDS_BY_NAME.values() if kind.name_of is not None)


class Event(Struct, frozen=True, gc=False):
    """A change to one object. `object` is the new version (the last one for a delete), `old` what it replaced."""

    action: Action
    kind: Kind
    object: Object
    old: Object | None
    deleted_at: float = 0.0


def transition(before: Tables, changes: Sequence[Change], version: int) -> tuple[Tables, tuple[Event, ...]]:
    """Return the tables after `changes`, whose objects get `version`, and the events in the same order.

    Raises:
        Conflict: an object is not at the version its change names, or another object has the name or address; nothing
            has been changed.
        InvalidChanges: an object is written twice or has no id.
    """
    events = _events(before, changes, version)
    _refuse_double_writes(events)
    if not _NAMED.isdisjoint([event.kind for event in events]):
        _refuse_taken_names(before, events)
    if not events:
        return before, ()
    draft = Draft(before)
    # Deletes first, so that the name a deleted service gives up is free for its successor.
    for _, deleted in groupby([event.object for event in events if event.action == "delete"], type):
        draft.remove(list(deleted))
    # Store consecutive events of one kind together. Keep their order, which decides the claim that a conflict names.
    stored: list[Event] = []
    for (_, action), group in groupby(events, _KIND_AND_ACTION):
        run = list(group)
        stored += run if action == "delete" else _put(draft, run)
    if (duplicate := draft.conflicting_claim()) is not None:
        claim, holder, object = duplicate
        kind, message = KIND_OF[type(object)].name, f"{claim} is held by {holder} already"
        raise Conflict(kind, object.id, expected=object.version, found=object.version, why=message)
    return draft.freeze(), tuple(stored)


def _put(draft: Draft, events: list[Event]) -> list[Event]:
    """Store the events' objects, and return events with the stored ones: the history must not hold duplicates."""
    objects = [event.object for event in events]
    stored = draft.put(objects, [event.old for event in events])
    if stored is objects:
        return events
    return [replace(event, object=object) for event, object in zip(events, stored, strict=True)]


def _events(before: Tables, changes: Sequence[Change], version: int) -> tuple[Event, ...]:
    events: list[Event] = []
    task: Task | None = None
    find_task = before[_TASKS].get
    for change in changes:
        # Fast path: most changes are task updates.
        if isinstance(change, Update) and isinstance(update := change.object, Task):
            old = find_task(update.id)
            if old is None or old.version != update.version:
                raise _version_conflict("task", update, old)
            node_id = old.node_id if old.node_id == update.node_id else _node_id(before, update, task)
            task = intern_strings(update, version, old=old, node_id=node_id, sibling=task)
            events.append(Event("update", "task", task, old))
        elif (event := _event(before, change, version, task)) is not None:
            events.append(event)
            if isinstance(event.object, Task):
                task = event.object
    return tuple(events)


def _event(before: Tables, change: Change, version: int, previous_task: Task | None) -> Event | None:
    """Return a change's event, or None if it writes nothing. `previous_task` was written earlier in the entry."""
    if isinstance(change, Update):
        return _update(before, change.object, version)
    if isinstance(change, Create):
        return _create(before, change.object, version, previous_task)
    old = before.get(change.kind, change.id)
    stored_version = old.version if old is not None else 0
    if isinstance(change, Expect):
        if (old is not None) != (change.version != 0) or stored_version != change.version:
            raise Conflict(change.kind, change.id, expected=change.version, found=stored_version)
        return None
    if change.version and stored_version != change.version:
        raise Conflict(change.kind, change.id, expected=change.version, found=stored_version)
    return Event("delete", change.kind, old, old, change.at) if old is not None else None


def _update(before: Tables, object: Object, version: int) -> Event:
    kind = KIND_OF[type(object)].name
    old = before.get(kind, object.id)
    if old is None or old.version != object.version:
        raise _version_conflict(kind, object, old)
    return Event("update", kind, replace(object, version=version), old)


def _version_conflict(kind: Kind, object: Object, old: Object | None) -> Conflict:
    _refuse_without_id(kind, object)
    return Conflict(kind, object.id, expected=object.version, found=old.version if old is not None else 0)


def _create(before: Tables, object: Object, version: int, previous_task: Task | None) -> Event:
    descriptor = KIND_OF[type(object)]
    kind = descriptor.name
    _refuse_without_id(kind, object)
    old = before.get(kind, object.id)
    if old is not None:
        raise Conflict(kind, object.id, expected=0, found=old.version)
    if descriptor.is_single and (others := before.of(kind)):
        other = next(iter(others.values()))
        raise Conflict(kind, other.id, expected=0, found=other.version)
    if isinstance(object, Task):
        node_id = _node_id(before, object, previous_task)
        return Event(
            "create", kind, intern_strings(object, version, old=None, node_id=node_id, sibling=previous_task), None
        )
    return Event("create", kind, replace(object, version=version), None)


def _refuse_without_id(kind: Kind, object: Object) -> None:
    if not object.id:
        raise InvalidChanges(f"a {kind} without an id cannot be stored")


def _node_id(before: Tables, task: Task, previous_task: Task | None) -> str:
    """Return the id of the task's node, reusing an existing string object if there is one."""
    if previous_task is not None and previous_task.node_id == task.node_id:
        return previous_task.node_id
    node = before[_NODES].get(task.node_id)
    return task.node_id if node is None else node.id


def _refuse_double_writes(events: tuple[Event, ...]) -> None:
    if len({event.object.id for event in events}) == len(events):
        return
    # Two kinds may have the same id.
    written: set[tuple[Kind, str]] = set()
    for event in events:
        key = (event.kind, event.object.id)
        if key in written:
            raise InvalidChanges(f"{event.kind} {event.object.id} is written twice in one list of changes")
        written.add(key)


def _refuse_taken_names(before: Tables, events: tuple[Event, ...]) -> None:
    written = {(e.kind, e.object.id) for e in events}
    claimed: dict[tuple[Kind, str], str] = {}
    for event in events:
        kind, name_of = event.kind, KINDS_BY_NAME[event.kind].name_of
        if name_of is None or event.action == "delete" or not (name := name_of(event.object)):
            continue
        key = name_key(name)
        holder = claimed.setdefault((kind, key), event.object.id)
        if holder == event.object.id:
            stored = before.ids_of(kind).get(key)
            # A holder that this same entry deletes or renames releases the name.
            holder = stored if stored is not None and (kind, stored) not in written else holder
        if holder != event.object.id:
            owner = before.get(kind, holder)
            raise Conflict(
                kind,
                holder,
                expected=0,
                found=owner.version if owner is not None else 0,
                why=f"the name {name!r} is taken by {kind} {holder}",
            )
