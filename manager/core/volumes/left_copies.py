"""Find the copies that a service's replicas have written, and left when they went on elsewhere without them (pure)."""

from pyswarm.manager.core.volumes.locations import locations_of_service
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, StorageKind, UseState
from pyswarm.proto.model.objects import Service


def left_copies(snapshot: Snapshot, service: Service) -> list[DataLocation]:
    """Return those on the nodes of the cluster, oldest first."""
    copies = [
        location
        for location in locations_of_service(snapshot, service.spec.name)
        if _is_on_own_disk(location) and _was_left_by(location, service) and snapshot.node(location.node_id)
    ]
    return sorted(copies, key=lambda location: location.updated_at)


def describe_left_copy(copy: DataLocation) -> str:
    kind = "volume" if copy.storage.kind is StorageKind.VOLUME else "host folder"
    return f"{kind} {copy.name_on_node} on node {copy.node_name}"


def left_copy_remedy(copy: DataLocation) -> str:
    if copy.storage.kind is not StorageKind.VOLUME:
        return f"Copy what you need from {copy.name_on_node} on node {copy.node_name}."
    name = copy.name_on_node
    return (
        f"On node {copy.node_name}, `pyswarm volume inspect {name}` shows the directory with its files. Copy what you "
        f"need, and then run `pyswarm volume rm --node {copy.node_name} {name}`."
    )


def _is_on_own_disk(location: DataLocation) -> bool:
    return location.storage.kind is StorageKind.VOLUME or bool(location.disk_id)


def _was_left_by(location: DataLocation, service: Service) -> bool:
    writers = [use for use in location.slots if use.has_run and not use.is_read_only]
    has_written = any(use.service_name == service.spec.name for use in writers)
    return has_written and not location.tasks and all(use.state is UseState.LEFT for use in writers)
