"""Read the `DataLocation` records: which nodes have a volume, and where a slot's data is (pure).

orchestrator/volume_records.py and relocation.py write them. Whether a task then goes to such a node, or waits for it,
is decided in scheduler/mounts/destination.py.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from heapq import nsmallest
from typing import NamedTuple

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.tasks.task_ends import was_withdrawn
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.common.specs.storage.volume_options import (
    VOLUMES_OF_LABEL,
    is_cluster_mount,
    is_node_local_volume,
)
from pyswarm.manager.core.tasks.task_data import (
    MountReader,
    data_node,
    has_run,
    local_volumes,
    may_have_written,
    templates_in_use,
)
from pyswarm.manager.core.volumes.location_draft import existing_slots
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Storage, UseState
from pyswarm.proto.model.objects import Revision, Service, Task
from pyswarm.proto.model.spec import TaskSpec, mounts_of
from pyswarm.proto.model.states import TaskState

NAMES_MAX = 3
"""The maximum number of nodes that a message lists by name."""


class VolumeNodes(NamedTuple):
    """The names, by id, of the nodes that have a volume. Some may have been removed."""

    node_names: dict[str, str]
    is_written: bool
    """If not, tasks have only mounted it read-only."""


class SlotCopy(NamedTuple):
    """A slot's use of the copy on a node. The node is as `node_of` returns it."""

    node_id: str
    node_name: str
    use: DataUse


def locations_on(snapshot: Snapshot, node_id: str) -> list[DataLocation]:
    """Return the records of a node, and of the removed nodes whose volumes it is labelled as having."""
    node = snapshot.node(node_id)
    if not snapshot.count("location"):
        return []
    labels = [label for label in (node.spec.labels if node else ()) if label.startswith(VOLUMES_OF_LABEL)]
    former_ids = [label.removeprefix(VOLUMES_OF_LABEL) for label in labels]
    node_ids = [node_id, *(id for id in former_ids if snapshot.node(id) is None)]
    return [location for id in node_ids for location in snapshot.found_by(DataLocation, "node", id)]


def locations_of_volume(snapshot: Snapshot, name: str) -> tuple[DataLocation, ...]:
    return snapshot.found_by(DataLocation, "volume", name)


def locations_of_service(snapshot: Snapshot, service_name: str) -> tuple[DataLocation, ...]:
    return snapshot.found_by(DataLocation, "service", service_name)


def node_of(snapshot: Snapshot, location: DataLocation) -> tuple[str, str]:
    """Return the id and name of the node that has the copy now."""
    node = data_node(snapshot, location.node_id)
    return (location.node_id, location.node_name or location.node_id) if node is None else (node.id, node_name(node))


def services_needing(snapshot: Snapshot, location: DataLocation) -> Iterator[tuple[Service, DataUse]]:
    """Yield each slot that would return to a copy, with its service: that exists, and still mounts the storage."""
    mounts = MountReader(snapshot)
    for use in location.slots:
        service = None if use.state is UseState.LEFT else snapshot.service_by_name(use.service_name)
        if service is not None and location.storage in mounts.of_slot(service, use.slot):
            yield service, use


class VolumeLocations:
    """The records of one snapshot, and the placements that the scheduler has made since. Reads each record once."""

    def __init__(self, snapshot: Snapshot, *, without_task_id: str = "") -> None:
        self.snapshot = snapshot
        self._ignored_task_id = without_task_id
        self._volumes: dict[str, VolumeNodes | None] = {}
        self._services: dict[str, dict[int, dict[Storage, list[SlotCopy]]]] = {}
        self._uses: dict[str, dict[str, list[DataUse]]] = {}
        self._takeovers: dict[tuple[str, Storage], dict[int, SlotCopy]] = {}
        self._predecessors: dict[str, dict[tuple[int, str], Task]] = {}
        self.groups: object = None
        """The cache of scheduler/mounts/single_node.py, which is valid for as long as this one."""
        self.booked_nodes: dict[str, str] = {}
        """By service id, the node of the last task that `add` has counted."""

    def of(self, volume: str) -> VolumeNodes | None:
        """Return the nodes with a volume's latest data, or None if no service is known to have used it."""
        if volume not in self._volumes:
            self._volumes[volume] = self._read_volume(volume)
        return self._volumes[volume]

    def all_nodes(self, volume: str) -> dict[str, str]:
        """Return the names, by id, of all nodes that have a copy of the volume, also a superseded one."""
        return dict(node_of(self.snapshot, location) for location in locations_of_volume(self.snapshot, volume))

    def is_relocated(self, volume: str) -> bool:
        return any("" in self._uses_by_service(location) for location in locations_of_volume(self.snapshot, volume))

    def of_slot(self, service_name: str, slot: int, storage: Storage) -> SlotCopy | None:
        """Return the slot's own copy. Until it has one, that is where its first task may be writing."""
        copies = self.of_service(service_name).get(slot, {}).get(storage, ())
        own = (copy for copy in copies if copy.use.state is not UseState.LEFT)
        return min(own, key=lambda copy: bool(copy.use.task_id), default=None)

    def of_service(self, service_name: str) -> Mapping[int, Mapping[Storage, Sequence[SlotCopy]]]:
        """Return every copy that a service has used, by slot and storage."""
        if service_name not in self._services:
            by_slot = self._services[service_name] = {}
            for location in locations_of_service(self.snapshot, service_name):
                node = node_of(self.snapshot, location)
                for use in self._uses_by_service(location)[service_name]:
                    if self._counts(use, location.storage):
                        by_slot.setdefault(use.slot, {}).setdefault(location.storage, []).append(SlotCopy(*node, use))
        return self._services[service_name]

    def latest_of_slot(self, service_name: str, slot: int, storage: Storage) -> SlotCopy | None:
        """Like `of_slot`, but a slot with an outlived copy takes over the newer one of a slot that is gone."""
        own = self.of_slot(service_name, slot, storage)
        if own is None or own.use.state is not UseState.OUTLIVED:
            return own
        if (service_name, storage) not in self._takeovers:
            self._takeovers[service_name, storage] = self._plan_takeovers(service_name, storage)
        return self._takeovers[service_name, storage].get(slot, own)

    def predecessor_on(self, service_id: str, slot: int, node_id: str) -> Task | None:
        """Return the slot's task that still runs on the node, or else its last placed task if that ran there."""
        if service_id not in self._predecessors:
            placed = [task for task in self.snapshot.tasks_of_service(service_id) if task.node_id]
            newest = {task.slot: task for task in placed}.values()
            tasks = (*filter(has_run, newest), *(task for task in placed if task.state is TaskState.RUNNING))
            self._predecessors[service_id] = {(task.slot, task.node_id): task for task in tasks}
        return self._predecessors[service_id].get((slot, node_id))

    def add(self, task: Task, node_id: str, revision: Revision) -> list[str]:
        """Count a task that is placed, but not on record yet. Return the volumes that got a new node."""
        self.booked_nodes[task.service_id] = node_id
        node, changed = self.snapshot.node(node_id), []
        for volume, is_written in local_volumes(revision.task_template, revision.service_name, task.slot).items():
            nodes = self.of(volume)
            if nodes is None or (is_written and not nodes.is_written):
                nodes = self._volumes[volume] = VolumeNodes({}, is_written)
            if is_written == nodes.is_written and node_id not in nodes.node_names:
                nodes.node_names[node_id] = node_id if node is None else node_name(node)
                changed.append(volume)
        return changed

    def _uses_by_service(self, location: DataLocation) -> Mapping[str, Sequence[DataUse]]:
        """Hundreds of services may share a copy."""
        if location.id not in self._uses:
            by_name = self._uses[location.id] = {}
            for use in location.uses:
                by_name.setdefault(use.service_name, []).append(use)
        return self._uses[location.id]

    def _plan_takeovers(self, service_name: str, storage: Storage) -> dict[int, SlotCopy]:
        service = self.snapshot.service_by_name(service_name)
        slots = existing_slots(self.snapshot, "" if service is None else service.id) or {1}
        own_copies = (self.of_slot(service_name, slot, storage) for slot in sorted(self.of_service(service_name)))
        copies = list(filter(None, own_copies))
        in_use = [copy for copy in copies if copy.use.slot in slots]

        vacant = {copy.node_id: copy for copy in copies if copy.use.state is UseState.CURRENT}
        for copy in in_use:
            vacant.pop(copy.node_id, None)
        outlived_slots = [copy.use.slot for copy in in_use if copy.use.state is UseState.OUTLIVED]
        return dict(zip(outlived_slots, vacant.values(), strict=False))

    def _read_volume(self, volume: str) -> VolumeNodes | None:
        current, outlived, only_read = dict[str, str](), dict[str, str](), dict[str, str]()
        for location in locations_of_volume(self.snapshot, volume):
            node_id, name = node_of(self.snapshot, location)
            for use in location.uses:
                if use.state is UseState.LEFT or not self._counts(use, location.storage):
                    continue
                if use.is_read_only:
                    only_read[node_id] = name
                elif use.state is UseState.OUTLIVED:
                    outlived[node_id] = name
                else:
                    current[node_id] = name

        if written := current or outlived:
            return VolumeNodes(written, is_written=True)
        return VolumeNodes(only_read, is_written=False) if only_read else None

    def _counts(self, use: DataUse, storage: Storage) -> bool:
        """A listed task counts until its slot is on record, unless it is known that it will never start."""
        if not use.task_id:
            return True
        if use.has_run or use.task_id == self._ignored_task_id:
            return False
        task = self.snapshot.task(use.task_id)
        if task is None or may_have_written(task, storage):
            return True
        return not task.state.is_terminal and not was_withdrawn(task)


def reattach_command(removed_node_id: str, node: str) -> str:
    """Return the command that records that `node` has the volumes of a removed node."""
    return f"pyswarm node update --label-add {VOLUMES_OF_LABEL}{removed_node_id}=true {node}"


def keeps_data(template: TaskSpec) -> bool:
    """Whether tasks leave data on their node for later tasks. An anonymous volume is removed with its container."""
    mounts = mounts_of(template)  # most tasks have none, and this runs for every group of tasks
    return bool(mounts) and any(map(is_node_local_volume, mounts))


def follows_volumes(template: TaskSpec) -> bool:
    """Whether `local` or `cluster` volumes determine the node of such a task."""
    mounts = mounts_of(template)
    return bool(mounts) and any(is_node_local_volume(mount) or is_cluster_mount(mount) for mount in mounts)


def waits_for_data(service: Service | None) -> bool:
    return service is None or not always_fails_over(service.spec)


def is_pinned_to_data(snapshot: Snapshot, service: Service | None) -> bool:
    """Whether a service's tasks wait for the node with their volumes. Global tasks are bound to a node anyway."""
    return (
        service is not None
        and waits_for_data(service)
        and not service.spec.mode.is_per_node
        and any(map(keeps_data, templates_in_use(snapshot, service)))
    )


def name_list(names: Collection[str]) -> str:
    first = nsmallest(NAMES_MAX, names)
    return " and ".join(first) + (f" and {len(names) - len(first)} more" if len(names) > len(first) else "")
