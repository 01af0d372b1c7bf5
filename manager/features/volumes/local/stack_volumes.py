"""Find a stack's `local` volumes in the managers' records, and decide on their removal (pure).

A volume is a stack's if its name starts with `STACK_` and no other stack can own it. The records do not say whether it
is external: its node tells that by the volume's label. manager/features/volumes/api/stack_volumes.py calls the nodes.
"""

from collections.abc import Iterator

from pyswarm.common import previous_release
from pyswarm.common.rules.storage.folder_volumes import is_folder_volume
from pyswarm.common.values.volume_name import check_volume_name, is_volume_name
from pyswarm.manager.core.ownership.volume_names import VolumeUse, volumes_used
from pyswarm.manager.core.ownership.volume_owners import owning_stacks, possible_stacks
from pyswarm.manager.core.scheduler.mounts.holds import volumes_on_node
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.task_data import data_node_id
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.copies import only_copies
from pyswarm.manager.core.volumes.locations import VolumeLocations
from pyswarm.manager.core.volumes.relocation import forget_location
from pyswarm.manager.features.volumes.lookup import check_idle, check_usable
from pyswarm.manager.features.volumes.sets import nodes_with_volume, services_using, tasks_using
from pyswarm.manager.store.changes import Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.data_locations import DataLocation, StorageKind
from pyswarm.proto.model.volumes import ManagedVolume
from pyswarm.proto.v1 import node_storage_pb2 as pb


def stack_volumes(snapshot: Snapshot, stack: str) -> list[pb.StackVolume]:
    """Return each volume of a stack once for every node that is known to have it."""
    locations = VolumeLocations(snapshot)
    return [
        pb.StackVolume(
            name=name,
            node_id=node_id,
            node_name=node_name,
            is_node_lost=is_lost(snapshot.node(node_id)),
            is_retainable=previous_release.CLIENTS_NEED_SUPPORT_FLAGS and is_folder_volume(name, stack=stack),
        )
        for name in sorted(set(_recorded_names(snapshot, stack)))
        if is_volume_name(name) and _belongs_to(snapshot, name, stack)
        for node_id, node_name in sorted(locations.all_nodes(name).items())
    ]


def _recorded_names(snapshot: Snapshot, stack: str) -> Iterator[str]:
    for location in snapshot.all(DataLocation):
        is_used_by_stack = any(use.service_name.startswith(f"{stack}_") for use in location.uses)
        if location.storage.kind is StorageKind.VOLUME and (is_used_by_stack or location.is_relocated):
            yield location.name_on_node
    yield from (volume.name for volume in snapshot.all(ManagedVolume) if volume.name.startswith(f"{stack}_"))


def _belongs_to(snapshot: Snapshot, name: str, stack: str) -> bool:
    if not name.startswith(f"{stack}_") or find_cluster_volume(snapshot, name) is not None:
        return False
    return (owning_stacks(snapshot, name) or possible_stacks(snapshot, name)) == {stack}


def check_removable(snapshot: Snapshot, stack: str, name: str, node_id: str) -> None:
    """Raise unless the volume is the stack's, and no service or operation uses it."""
    check_volume_name(name)
    if not _belongs_to(snapshot, name, stack):
        raise NotFound(
            f"stack {stack} has no `local` volume {name}", remedy="`pyswarm volume ls --nodes` lists the volumes."
        )
    volume = VolumeUse(name, "", read_only=False)
    for service in snapshot.services():
        # A name that is all placeholders, such as {{.Node.Hostname}}, would match every volume.
        if any(use.prefix and use.may_be(volume) for use in volumes_used(service.spec)):
            user = f"service {service.spec.name}" if service.stack == stack else "a service outside the stack"
            raise FailedPrecondition(
                f"volume {name} is in use by {user}", remedy="Remove that service or its mount first."
            )
    check_idle(snapshot, name, node_id)


def check_unneeded(snapshot: Snapshot, name: str, node_id: str) -> None:
    """Raise if a service or an operation needs the data on this node. A service's copy on another node may remain."""
    check_volume_name(name)
    check_idle(snapshot, name, node_id)
    if (converted := find_cluster_volume(snapshot, name)) is not None:
        check_usable(snapshot, converted)  # otherwise the directory may still be its only data
        return

    users = list(services_using(snapshot, [name], node_id))
    users += filter(None, (snapshot.service(task.service_id) for task in tasks_using(snapshot, [name], node_id)))
    if nodes_with_volume(snapshot, name).keys() <= {node_id}:
        volume = VolumeUse(name, "", read_only=False)
        users += (
            each for each in snapshot.services() if any(u.prefix and u.may_be(volume) for u in volumes_used(each.spec))
        )
    if users:
        raise FailedPrecondition(
            f"volume {name} on that node is in use by service {users[0].spec.name}",
            remedy="Remove that service or its mount first.",
        )


def has_stopping_tasks(snapshot: Snapshot, name: str, node_id: str) -> bool:
    """Whether the node still has tasks of removed services that mounted the volume."""
    node = snapshot.node(node_id)
    return any(
        snapshot.service(task.service_id) is None
        and (revision := snapshot.revision_of(task)) is not None
        and name in volumes_on_node(revision, task.slot, node)
        for task in snapshot.tasks_of_node(node_id)
    )


def forget_volume(snapshot: Snapshot, name: str, node_id: str) -> Plan:
    """Drop the records that would make tasks expect the volume on a node. Backups stay in their targets."""
    changes = list(forget_location(snapshot, name, node_id))
    for record in _records_on(snapshot, name, node_id):
        changes.append(Update(only_copies(record)) if record.copies else Delete("volume", record.id, record.version))
    return Plan(tuple(changes), why=f"volume {name} was removed")


def remaining_data(snapshot: Snapshot, name: str, node_id: str) -> str:
    """Describe what the removal of a volume leaves behind for good, or return ""."""
    copies = [copy for record in _records_on(snapshot, name, node_id) for copy in record.copies]
    copies = [copy for copy in copies if not copy.expires_at and copy.point is None]
    notes = (
        []
        if snapshot.node(node_id)
        else [f"the node of volume {name} has left the cluster, and may still have its files"]
    )
    is_folder = any(is_folder_volume(name, stack=stack) for stack in owning_stacks(snapshot, name))
    who = "you run" if is_folder else "an admin runs"
    notes += [
        f"a saved copy of volume {name} on node {copy.node_name} stays until {who} `pyswarm data rm {copy.id}`"
        for copy in copies
    ]
    return "; ".join(notes)


def _records_on(snapshot: Snapshot, name: str, node_id: str) -> list[ManagedVolume]:
    records = snapshot.found_by(ManagedVolume, "volume", name)
    return [each for each in records if each.cluster is None and data_node_id(snapshot, each.node_id) == node_id]
