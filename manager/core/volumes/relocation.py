"""Change the `DataLocation` records when a volume is moved, restored, adopted or removed (pure)."""

from collections.abc import Iterator

from pyswarm.manager.core.tasks.task_data import data_node_id
from pyswarm.manager.core.volumes.location_draft import LocationDraft
from pyswarm.manager.store.changes import Change, Delete
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Storage, UseState


def relocate_volume(
    snapshot: Snapshot, name: str, *, source_id: str, destination_id: str, destination_name: str = ""
) -> tuple[Change, ...]:
    """Return the writes for the commit of a move or a restore, which may be in place or have no source.

    The slots follow the data. What stays on the source is a retained copy, which the `ManagedVolume` lists.
    """
    draft, sources = LocationDraft(snapshot), list(_copies_on(snapshot, name, source_id))
    for source in sources:
        old = draft.at(source.storage, source.node_id)
        old.tasks.clear()
        old.slots.clear()
    for source in sources:
        new = draft.at(source.storage, destination_id, destination_name)
        for use in source.slots or source.tasks:
            if use.state is not UseState.LEFT:
                new.put_slot(use, use.state)

    storage = sources[0].storage if sources else Storage(name)
    draft.at(storage, destination_id, destination_name).put_slot(DataUse(), UseState.CURRENT)
    draft.mark_outlived(storage)
    return draft.changes()


def forget_location(snapshot: Snapshot, name: str, node_id: str) -> tuple[Change, ...]:
    """Return the writes for a volume that a node no longer has."""
    return tuple(Delete("location", copy.id, copy.version) for copy in _copies_on(snapshot, name, node_id))


def _copies_on(snapshot: Snapshot, name: str, node_id: str) -> Iterator[DataLocation]:
    for location in snapshot.found_by(DataLocation, "volume", name):
        if data_node_id(snapshot, location.node_id) == data_node_id(snapshot, node_id):
            yield location
