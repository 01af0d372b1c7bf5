"""Follow the volumes that have moved since the state from which the managers were restored (pure).

A volume has moved if its recorded node lacks it, or was removed without a report, and one other node has a newer copy.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from pyswarm.manager.core.tasks.task_data import data_node
from pyswarm.manager.core.volumes.inventories import found_copies
from pyswarm.manager.core.volumes.records import find_record
from pyswarm.manager.core.volumes.relocation import relocate_volume
from pyswarm.manager.features.volumes.inventory.outdated_tasks import OutdatedTasks
from pyswarm.manager.features.volumes.operations import operation_on
from pyswarm.manager.features.volumes.sets import relocated
from pyswarm.manager.store.changes import Change, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, Presence, UseState


def follow_moved_volume(snapshot: Snapshot, *, now: float) -> Plan:
    """Return the writes for one volume. Call it again after committing any changes."""
    for source in _vacated_copies(snapshot):
        candidates = [copy for copy in found_copies(snapshot, source.name_on_node) if _may_continue(source, copy)]
        if len(candidates) != 1:
            continue
        (destination,) = candidates
        if not any(operation_on(snapshot, source.name_on_node, copy.node_id) for copy in (source, destination)):
            why = f"volume {source.name_on_node} was found on node {destination.node_name}"
            return Plan(tuple(_relocation(snapshot, source, destination, now)), why=why)
    return Plan()


def _vacated_copies(snapshot: Snapshot) -> Iterator[DataLocation]:
    yield from snapshot.found_by(DataLocation, "inventory", Presence.MISSING.name)
    for location in snapshot.found_by(DataLocation, "inventory", Presence.UNCONFIRMED.name):
        if data_node(snapshot, location.node_id) is None:
            yield location


def _may_continue(source: DataLocation, copy: DataLocation) -> bool:
    """Whether `copy` can be the data that was on the node of `source`."""
    # What a machine had before it joined may be from a rehearsal, so it needs the source's word that the volume left.
    has_left = source.presence is Presence.MISSING
    is_newer = copy.presence is Presence.ARRIVED or (copy.presence is Presence.BROUGHT and has_left)

    slots = {(use.service_name, use.slot) for use in source.slots if use.service_name}
    services = {name for name, _ in slots}
    # Replicas may each have their own volume of one name, and those of a global service always do.
    is_per_node = any(not slot for _, slot in slots)
    is_of_other_replica = any(
        use.service_name in services and (use.service_name, use.slot) not in slots and use.state is not UseState.LEFT
        for use in copy.slots
    )
    return is_newer and not is_per_node and not is_of_other_replica and copy.storage == source.storage


def _relocation(snapshot: Snapshot, source: DataLocation, destination: DataLocation, now: float) -> Iterator[Change]:
    name = source.name_on_node
    yield from relocate_volume(snapshot, name, source_id=source.node_id, destination_id=destination.node_id)

    # The record's id names the volume's backup repository.
    record = find_record(snapshot, name, source.node_id)
    if record is not None and find_record(snapshot, name, destination.node_id) is None:
        yield Update(replace(relocated(snapshot, record, destination.node_id, now=now), sealed_by=""))

    outdated = OutdatedTasks(snapshot)
    for use in source.tasks:
        outdated.stop(use.task_id)
    yield from outdated.changes()
