"""Which tasks wait for the nodes' inventories, after the managers were restored from an older state (pure).

The records are then older than the disks. features/volumes/inventory asks each node what it has, and corrects them.
"""

from collections.abc import Sequence

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.host_data import written_folders
from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.manager.core.tasks.names import node_reference
from pyswarm.manager.core.tasks.run_guard import waits_for_silent_nodes
from pyswarm.manager.core.tasks.task_data import local_volumes
from pyswarm.manager.core.volumes.locations import (
    NAMES_MAX,
    VolumeLocations,
    locations_of_volume,
    name_list,
    waits_for_data,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, Presence, Storage, UseState
from pyswarm.proto.model.objects import PROJECT_LABEL, Inventory, Node, Revision, Service, Task


def unreported_nodes(snapshot: Snapshot) -> Sequence[Node]:
    return (*_nodes_with(snapshot, Inventory.EXPECTED), *_nodes_with(snapshot, Inventory.OVERDUE))


def has_unreported_nodes(snapshot: Snapshot) -> bool:
    return any(snapshot.ids_by(Node, "inventory", state.name) for state in (Inventory.EXPECTED, Inventory.OVERDUE))


def awaited_nodes(locations: VolumeLocations, task: Task, revision: Revision) -> Sequence[Node]:
    """Return the nodes that must report before a pending task is placed.

    Any node may have newer data, so every task with data waits for those that are expected soon. Only a task that could
    start empty, or beside one that the managers do not know, waits for the others.
    """
    snapshot = locations.snapshot
    if task.node_id or not has_unreported_nodes(snapshot):
        return ()  # a task that is bound to a node can only use what that node has

    service = snapshot.service(task.service_id)
    if service is not None and waits_for_silent_nodes(service.spec):
        return unreported_nodes(snapshot)  # one of them may still have a task of a run that the managers do not know
    if service is None or not waits_for_data(service):
        return _nodes_with(snapshot, Inventory.EXPECTED) if task.keeps_files else ()

    if writes_outside_volumes(service):
        # No record proves that a folder is the latest, or that its writer has stopped.
        return unreported_nodes(snapshot)

    volumes = local_volumes(revision.task_template, revision.service_name, task.slot)
    # Only a node knows whether the image has a `VOLUME`, so that is open until a task has started.
    has_started = earlier_of(task).version_in_use > 0
    is_image_known = has_started or PROJECT_LABEL in service.spec.labels  # `up` has looked
    may_have_anonymous_volumes = task.keeps_volumes and not volumes and not is_image_known
    if may_have_anonymous_volumes or not all(_has_known_data(locations, task, revision, name) for name in volumes):
        return unreported_nodes(snapshot)
    return _nodes_with(snapshot, Inventory.EXPECTED) if volumes or task.keeps_files else ()


def writes_outside_volumes(service: Service) -> bool:
    """Whether a replica has its data in host folders, or on shared storage that it alone may write."""
    return service.keeps.is_sole_writer or bool(written_folders(service.spec))


def inventory_wait(nodes: Sequence[Node], service_name: str) -> str:
    return (
        f"waits for node {name_list([node_name(node) for node in nodes])} to report its data, because the managers "
        f"were restored from an older state; `pyswarm why {service_name}` lists the ways to continue"
    )


def inventory_remedies(snapshot: Snapshot, nodes: Sequence[Node]) -> list[str]:
    advice = []
    for node in sorted(nodes, key=node_name)[:NAMES_MAX]:
        name = node_reference(snapshot, node.id)
        advice.append(
            f"Node {name} has not reported since the managers were restored, and may have the data. Bring it back, or "
            f"if it is lost for good, remove it: `pyswarm node rm --force {name}`."
        )
    return advice


def found_copies(snapshot: Snapshot, volume: str) -> list[DataLocation]:
    """Return the copies that inventories have added to the records, on nodes that are still in the cluster."""
    copies = locations_of_volume(snapshot, volume)
    return [copy for copy in copies if copy.presence.is_found and snapshot.node(copy.node_id) is not None]


def may_be_elsewhere(snapshot: Snapshot, volume: str, node_id: str) -> bool:
    return any(other_places(snapshot, volume, node_id))


def other_places(snapshot: Snapshot, volume: str, node_id: str) -> tuple[list[Node], list[DataLocation]]:
    """Return where a volume may be that its recorded node has not confirmed: unreported nodes, and found copies."""
    recorded = (copy for copy in locations_of_volume(snapshot, volume) if copy.node_id == node_id)
    if not any(copy.presence in (Presence.UNCONFIRMED, Presence.MISSING) for copy in recorded):
        return [], []
    return [node for node in unreported_nodes(snapshot) if node.id != node_id], found_copies(snapshot, volume)


def _nodes_with(snapshot: Snapshot, inventory: Inventory) -> Sequence[Node]:
    return snapshot.found_by(Node, "inventory", inventory.name)


def _has_known_data(locations: VolumeLocations, task: Task, revision: Revision, volume: str) -> bool:
    """A copy that was only found, without a task that has used it, may be a leftover."""
    if locations.of_slot(revision.service_name, task.slot, Storage(volume)) is not None:
        return True
    for copy in locations_of_volume(locations.snapshot, volume):
        for use in copy.slots:
            is_of_other_replica = use.service_name == revision.service_name
            is_only_found = copy.presence.is_found and not use.service_name
            if use.state is UseState.CURRENT and not is_of_other_replica and not is_only_found:
                return True
    return False
