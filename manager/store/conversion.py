"""Show a store of the previous format in today's shape (pure). manager/migrations supplies the conversion.

During a rolling upgrade, the replicated state must stay as the older managers have it. So the store keeps a second,
converted view for its readers, and the writer converts their changes back.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.formats import has_older_managers
from pyswarm.manager.store.kinds import KINDS
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.tables import Draft
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.object_union import Object


@dataclass(frozen=True, kw_only=True)
class Conversion:
    read: Callable[[Snapshot, Object], Object]
    """Return an object of the stored snapshot in today's shape, or that very object if it has it."""
    write: Callable[[Object], Object]

    def view_of(self, stored: Snapshot) -> Snapshot:
        if not has_older_managers(stored):
            return stored

        draft = Draft(stored.tables)
        for kind in KINDS:
            for object in stored.tables.of(kind.name).values():
                if (converted := self.read(stored, object)) is not object:
                    draft.put([converted], [object])
        return Snapshot(draft.freeze(), stored.version)

    def after_entry(
        self, view: Snapshot, stored: Snapshot, events: tuple[Event, ...]
    ) -> tuple[Snapshot, tuple[Event, ...]]:
        """Return what readers see of an entry, given their view before it, and the stored snapshot after it."""
        if not has_older_managers(stored):
            return stored, events

        draft = Draft(view.tables)
        converted: list[Event] = []
        for event in events:
            old = view.get(event.kind, event.object.id)
            if event.action == "delete":
                assert old is not None, "the view has the same objects as the stored snapshot"
                draft.remove([old])
                converted.append(replace(event, object=old, old=old))
            else:
                (new,) = draft.put([self.read(stored, event.object)], [old])
                converted.append(replace(event, object=new, old=old))
        return Snapshot(draft.freeze(), stored.version), tuple(converted)

    def to_store(self, changes: Sequence[Change]) -> tuple[Change, ...]:
        return tuple(
            replace(change, object=self.write(change.object)) if isinstance(change, Create | Update) else change
            for change in changes
        )


NO_CONVERSION: Final = Conversion(read=lambda _, object: object, write=lambda object: object)
