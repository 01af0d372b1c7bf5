"""Find a volume's nodes, the volumes and tasks connected with it, and the nodes that can take them (pure).

A *set* is the volumes on one node that are connected by the mounts of tasks, such as a database's data and log. The
answers agree with the scheduler's, because both read the same records (core/volumes/locations.py).
A set has volumes of one driver. Cluster volumes are handled by core/volumes/cluster_users.py and cluster_nodes.py.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.node_support.agent_features import VOLUME_JOBS
from pyswarm.common.specs.storage.cluster_volumes import cluster_mounts
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.manager.core.scheduler.filters import is_ready, refusal
from pyswarm.manager.core.scheduler.mounts.holds import volumes_on_node
from pyswarm.manager.core.scheduler.mounts.single_node import groups_of
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.revisions import candidate_revisions, spec_of_revision
from pyswarm.manager.core.tasks.task_data import (
    data_node,
    local_volumes,
    name_on_node,
    templates_in_use,
)
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.cluster_users import ClusterUsers
from pyswarm.manager.core.volumes.copies import is_only_for_cleanup
from pyswarm.manager.core.volumes.locations import VolumeLocations, locations_on, services_needing
from pyswarm.manager.features.volumes.cluster_nodes import ClusterNodes
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, Storage, StorageKind, UseState
from pyswarm.proto.model.objects import Node, Revision, Service, Task
from pyswarm.proto.model.states import Availability, NodeState, TaskState
from pyswarm.proto.model.volumes import CopyState, ManagedVolume, VolumeOperation


class _SlotData(NamedTuple):
    """The volumes that one slot uses on a given node, and the nodes to which its other volumes have moved."""

    service_name: str
    slot: int
    volumes: frozenset[str]
    other_node_ids: frozenset[str]


def nodes_with_volume(snapshot: Snapshot, name: str) -> dict[str, str]:
    """Return the names, by id, of the nodes on which the managers know a volume of this name. Some may be removed."""
    location = None if find_cluster_volume(snapshot, name) else VolumeLocations(snapshot).of(name)
    nodes = {} if location is None else dict(location.node_names)
    for record in snapshot.found_by(ManagedVolume, "volume", name):
        if is_only_for_cleanup(snapshot, record):
            continue
        node = data_node(snapshot, record.node_id)
        if node is not None:
            nodes[node.id] = node_name(node)
        elif record.node_id:
            nodes[record.node_id] = record.node_name or record.node_id
    return dict(sorted(nodes.items()))


def volume_set(snapshot: Snapshot, name: str, node_id: str) -> tuple[str, ...]:
    """Return the sorted names of the volumes in the same set as `name` on a node, including `name` itself."""
    if (volume := find_cluster_volume(snapshot, name)) is not None:
        records = ClusterNodes(snapshot).records_of_set(name)
        return tuple(vol.name for vol in records if vol.node_id == volume.node_id)

    groups = {slot.volumes for slot in _slots_on(snapshot, node_id)}
    # Services that have yet to run connect single-node volumes too.
    locations = VolumeLocations(snapshot)
    for volume_group in {groups_of(locations).of(volume) for group in groups for volume in group}:
        if volume_group.members:
            groups.add(frozenset(volume for volume, nodes in volume_group.data().items() if node_id in nodes))

    names = {name}
    while connected := [group for group in groups if not names.isdisjoint(group)]:
        names.update(*connected)
        groups.difference_update(connected)
    return tuple(sorted(names))


def mounted_with(snapshot: Snapshot, names: Collection[str], node_id: str) -> set[str]:
    """Return these names, plus the volumes of either driver that a slot on the node has mounted alongside them."""
    mounted = set(names)
    by_slot = {(slot.service_name, slot.slot): set(slot.volumes) for slot in _slots_on(snapshot, node_id)}
    for task in tasks_using(snapshot, names, node_id):
        if (revision := snapshot.revision_of(task)) is not None:
            of_task = volumes_on_node(revision, task.slot, snapshot.node(node_id))
            by_slot.setdefault((revision.service_name, task.slot), set()).update(of_task)

    for (service_name, slot), volumes in by_slot.items():
        if (service := snapshot.service_by_name(service_name)) is not None:
            template = service.spec.task_template
            volumes.update(local_volumes(template, service_name, slot), cluster_mounts(template, service_name, slot))
        if not volumes.isdisjoint(names):
            mounted |= volumes
    return mounted


def tasks_using(snapshot: Snapshot, names: Collection[str], node_id: str) -> tuple[Task, ...]:
    """Return the tasks on a node that mount one of the volumes and have not ended, whether or not they are wanted.

    On a lost node, tasks keep the state that it reported last.
    """
    node = snapshot.node(node_id)
    return tuple(
        task
        for task in snapshot.tasks_of_node(node_id)
        if TaskState.ASSIGNED <= task.state <= TaskState.RUNNING
        and (revision := snapshot.revision_of(task)) is not None
        and any(volume in names for volume in volumes_on_node(revision, task.slot, node))
    )


def services_using(snapshot: Snapshot, names: Collection[str], node_id: str) -> tuple[Service, ...]:
    """Return the services that have data in one of the volumes on a node and still mount it, by name."""
    if _cluster_records(snapshot, names):
        return ClusterUsers(snapshot).services(names)
    services = {service.spec.name: service for service, _ in _users(snapshot, names, node_id)}
    return tuple(services[name] for name in sorted(services))


def local_volume_users(snapshot: Snapshot, node_id: str) -> dict[str, set[str]]:
    """Return the `local` volumes that services have used on a node, with the names of those that still exist."""
    users: dict[str, set[str]] = {location.name_on_node: set() for location in _volumes_on(snapshot, node_id)}
    for slot in _slots_on(snapshot, node_id):
        names = {slot.service_name} if snapshot.service_by_name(slot.service_name) else set()
        for volume in slot.volumes:
            users.setdefault(volume, set()).update(names)
    return users


def refusal_of_destination(
    snapshot: Snapshot, names: Collection[str], source_node_id: str, node_id: str, *, with_tasks: bool = True
) -> str:
    """Return why the volumes, with their tasks if `with_tasks`, cannot go to a node, or "".

    The text is a clause that names the node, such as "node w2 is drained".
    """
    volumes = _cluster_records(snapshot, names)
    node = snapshot.node(node_id)
    if not volumes or node is None or node_id == source_node_id:
        return _Destinations(snapshot, names, source_node_id).refusal(node_id, with_tasks=with_tasks)

    if with_tasks:
        return ClusterNodes(snapshot).refusal(volumes, node)
    reason = ClusterNodes(snapshot).storage_refusal(volumes, node)
    return reason and f"node {node_name(node)} {reason}"


def choose_destination(snapshot: Snapshot, names: Collection[str], source_node_id: str) -> str:
    """Return the id of the best node for the volumes other than the source, or "" if none can take them.

    If other volumes of the same tasks have gone to a node that is up, the tasks can start only there. Otherwise it is
    the node with the fewest volumes, including those on their way to it, and tasks.
    """
    if volumes := _cluster_records(snapshot, names):
        return _choose_for_cluster_volumes(snapshot, volumes, source_node_id)

    destinations = _Destinations(snapshot, names, source_node_id)

    def rank(node: Node) -> tuple[bool, int, int, str]:
        volumes = len(snapshot.ids_by(ManagedVolume, "node", node.id))
        operations = snapshot.found_by(VolumeOperation, "node", node.id)
        volumes += sum(len(op.volumes) for op in operations if op.source_node_id != node.id)
        tasks = sum(task.is_live for task in snapshot.tasks_of_node(node.id))
        return bool(node.status.conditions), volumes, tasks, node.id

    others = sorted((node for node in snapshot.nodes() if node.id != source_node_id), key=rank)
    preferred = [node for node in others if node.id in destinations.preferred and not is_lost(node)]
    candidates = preferred or others
    return next((node.id for node in candidates if not destinations.refusal(node.id)), "")


def _choose_for_cluster_volumes(snapshot: Snapshot, volumes: Sequence[ManagedVolume], source_node_id: str) -> str:
    nodes = ClusterNodes(snapshot)
    names = {volume.name for volume in volumes}
    rest_of_set = [record for record in nodes.records_of_set(volumes[0].name) if record.name not in names]
    for record in rest_of_set:
        home = snapshot.node(record.node_id)
        if home is not None and home.id != source_node_id and not is_lost(home):
            return "" if nodes.refusal(volumes, home) else home.id

    best = nodes.choose(volumes)
    return "" if best is None else best.id


def relocated(snapshot: Snapshot, volume: ManagedVolume, node_id: str, *, now: float) -> ManagedVolume:
    """Return the record after the commit of a move or a restore that puts the volume on a node, perhaps the same."""
    # Data that a former node has since stored under this name is unrelated, and must not be relocated.
    occupied = VolumeLocations(snapshot).all_nodes(volume.name)
    previous_node_ids = [id for id in volume.former_node_ids if id not in occupied]
    node = snapshot.node(node_id)
    return replace(
        volume,
        node_id=node_id,
        node_name=volume.node_name if node is None else node_name(node),
        former_node_ids=tuple(id for id in dict.fromkeys((*previous_node_ids, volume.node_id)) if id and id != node_id),
        relocated_at=max(now, volume.relocated_at),
    )


def _cluster_records(snapshot: Snapshot, names: Collection[str]) -> list[ManagedVolume]:
    return list(filter(None, (find_cluster_volume(snapshot, name) for name in names)))


class _Destinations:
    """Checks nodes for one set of volumes."""

    def __init__(self, snapshot: Snapshot, names: Collection[str], source_node_id: str) -> None:
        self._snapshot, self._names, self._source_node_id = snapshot, names, source_node_id
        self._table = NodeTable(snapshot)
        self._table.read_cluster_images(snapshot)
        self._users = list(_users(snapshot, names, source_node_id))
        self._groups = list(dict.fromkeys(map(groups_of(VolumeLocations(snapshot)).of, sorted(names))))
        self.preferred = {id for _, slot in self._users for id in slot.other_node_ids}

    def refusal(self, node_id: str, *, with_tasks: bool = True) -> str:
        info = self._table.infos.get(node_id)
        if info is None:
            return f"node {node_id} is not part of the cluster"

        node = info.node
        subject = f"node {node_name(node)}"
        if node.status.state is not NodeState.READY:
            return f"{subject} is {node.status.state.name.lower()}"
        if VOLUME_JOBS not in node.description.features:
            return f"{subject} cannot receive volumes: it uses Docker Engine"
        if node_id == self._source_node_id:
            return ""

        if with_tasks and not is_ready(info):
            return f"{subject} is {'drained' if node.spec.availability is Availability.DRAIN else 'paused'}"
        if reason := self._name_conflict(node_id):
            return f"{subject} {reason}"
        return self._task_refusal(info) if with_tasks else ""

    def _task_refusal(self, info: NodeInfo) -> str:
        """Return why the tasks that mount the volumes cannot follow them to the node, or ""."""
        subject = f"node {node_name(info.node)}"
        for service, slot in self._users:
            name = service.spec.name
            if service.spec.mode.is_per_node:
                return f"service {name} is global, so its task cannot follow the volume to {subject}"

            revision = self._revision_of(service, slot.slot)
            volumes = local_volumes(spec_of_revision(service, revision).task_template, name, slot.slot)
            if any(".Node." in volume for volume in volumes):
                return f"service {name} has a .Node placeholder in a volume's name, which would not match on {subject}"
            if revision is not None and (reason := refusal(info, revision, is_bound_to_node=True)):
                return f"{subject} cannot run service {name}: {reason}"

        for group in self._groups:
            if reason := group.refusal(info):
                return f"{subject} cannot run all services of the volume ({reason})"
        return ""

    def _revision_of(self, service: Service, slot: int) -> Revision | None:
        """Return the revision that the slot will run on the destination."""
        tasks = self._snapshot.tasks_of_service(service.id) if service.fallback_version else ()
        revisions = candidate_revisions(self._snapshot, service, (task for task in tasks if task.slot == slot))
        return next(iter(revisions), None)

    def _name_conflict(self, node_id: str) -> str:
        """Return why a volume's name is taken on the node, or "". Unused data is no conflict: it is kept as a copy."""
        for service, slot in _users(self._snapshot, self._names, node_id):
            volume = min(slot.volumes.intersection(self._names))
            if not service.spec.mode.is_job:
                return f"has its own volume {volume}, which service {service.spec.name} uses"
        for name in sorted(self._names):
            for record in self._snapshot.found_by(ManagedVolume, "volume", name):
                if any(copy.node_id == node_id and copy.state is CopyState.RETIRING for copy in record.copies):
                    return f"has yet to take its earlier copy of volume {name} out of use"
        return ""


def _users(snapshot: Snapshot, names: Collection[str], node_id: str) -> Iterator[tuple[Service, _SlotData]]:
    node = snapshot.node(node_id)
    for slot in _slots_on(snapshot, node_id):
        service = snapshot.service_by_name(slot.service_name)
        if service is not None:
            templates = templates_in_use(snapshot, service)
            mounted = [name for each in templates for name in local_volumes(each, slot.service_name, slot.slot)]
            if slot.volumes.intersection(names, [name_on_node(volume, node) for volume in mounted]):
                yield service, slot


def _slots_on(snapshot: Snapshot, node_id: str) -> Iterator[_SlotData]:
    """Yield the slots with data on a node. Those of existing services list only the volumes that they still mount."""
    by_slot: dict[tuple[str, int], set[str]] = {}
    for location in _volumes_on(snapshot, node_id):
        needed = [use for _, use in services_needing(snapshot, location)]
        removed = [use for use in location.slots if use.service_name and not snapshot.service_by_name(use.service_name)]
        for use in (*location.tasks, *needed, *removed):
            if use.state is not UseState.LEFT:
                by_slot.setdefault((use.service_name, use.slot), set()).add(location.name_on_node)

    locations = VolumeLocations(snapshot)
    for (name, slot), volumes in sorted(by_slot.items()):
        service = snapshot.service_by_name(name)
        mounted = () if service is None or not slot else local_volumes(service.spec.task_template, name, slot)
        copies = filter(None, (locations.of_slot(name, slot, Storage(volume)) for volume in mounted))
        yield _SlotData(name, slot, frozenset(volumes), frozenset(copy.node_id for copy in copies) - {node_id})


def _volumes_on(snapshot: Snapshot, node_id: str) -> Iterator[DataLocation]:
    for location in locations_on(snapshot, node_id):
        name = location.name_on_node
        is_local = location.storage.kind is StorageKind.VOLUME and find_cluster_volume(snapshot, name) is None
        if is_local and not has_placeholder(name):
            yield location
