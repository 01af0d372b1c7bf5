"""Which volumes and host paths a task mounts, and whether it may have written them (pure)."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.rules.storage.host_folders import data_folders, folder_stack
from pyswarm.common.rules.storage.mount_claims import slot_values
from pyswarm.common.rules.tasks.task_ends import is_node_fault, was_withdrawn
from pyswarm.common.specs.storage.volume_options import is_cluster_mount, is_named_volume, is_node_local_volume
from pyswarm.common.template.placeholders import expand_placeholders, has_placeholder
from pyswarm.manager.core.tasks.revisions import fallback_revision
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Storage, StorageKind, location_id
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec, mounts_of
from pyswarm.proto.model.states import TaskState

# -- what tasks mount


class MountReader:
    """Answers as `mounted_storage` does, and reads a version's mounts once for all slots that have the same."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._cache: dict[tuple[str, int, int | None], Mapping[Storage, bool]] = {}

    def of_task(self, task: Task) -> Iterator[tuple[Storage, DataUse]]:
        """Yield what must be on record before the task is sent to its node. Its service may have been removed."""
        revision = self._snapshot.revision_of(task)
        if revision is None or not mounts_of(revision.task_template):
            return
        service = self._snapshot.service(task.service_id)
        service = service or Service(task.service_id, spec=ServiceSpec(name=revision.service_name))
        identity = revision.service_name, task.slot, task.service_id, task.id
        volumes = service.keeps.named_volumes if can_store(self._snapshot, "DataUse.replica_volume") else ()
        named = {name_in_slot(each.source, "", task.slot): each for each in volumes}
        for storage, is_written in self._read(service, task.spec_version, revision.task_template, task.slot).items():
            use = DataUse(*identity, is_read_only=not is_written, is_job=service.spec.mode.is_job)
            yield storage, replace(use, replica_volume=named[storage.name]) if storage.name in named else use

    def of_slot(self, service: Service, slot: int) -> Mapping[Storage, bool]:
        """Return what the slot's next task mounts, whether it gets the current or the last working version."""
        current = self._read(service, service.spec_version, service.spec.task_template, slot)
        if (fallback := fallback_revision(self._snapshot, service)) is None:
            return current
        return {**self._read(service, fallback.spec_version, fallback.task_template, slot), **current}

    def _read(self, service: Service, version: int, template: TaskSpec, slot: int) -> Mapping[Storage, bool]:
        for_all_slots, for_this_slot = (service.id, version, None), (service.id, version, slot)
        storage = self._cache.get(for_all_slots, self._cache.get(for_this_slot))
        if storage is None:
            storage = mounted_storage(service.spec, template, slot)
            names = (*(mount.source for mount in mounts_of(template)), *data_folders(template))
            may_differ = any(map(has_placeholder, names))
            self._cache[for_this_slot if may_differ else for_all_slots] = storage
        return storage


def templates_in_use(snapshot: Snapshot, service: Service) -> Iterator[TaskSpec]:
    if (fallback := fallback_revision(snapshot, service)) is not None:
        yield fallback.task_template
    yield service.spec.task_template


def mounted_storage(spec: ServiceSpec, template: TaskSpec, slot: int) -> dict[Storage, bool]:
    """Return the storage whose location is recorded for a slot of a service, and whether each is written."""
    storage: dict[Storage, bool] = {}
    has_other_mounts = False
    for mount in mounts_of(template):
        is_local = is_node_local_volume(mount)
        has_other_mounts |= not is_local
        if is_named_volume(mount) and not is_cluster_mount(mount):
            kind = StorageKind.VOLUME if is_local else StorageKind.SHARED_VOLUME
            volume = Storage(name_in_slot(mount.source, spec.name, slot), kind)
            storage[volume] = storage.get(volume, False) or not mount.read_only
    # The host paths of a global service describe or serve their own node.
    if not has_other_mounts or spec.mode.is_per_node:
        return storage

    written_paths = host_data_paths(template)
    for path in data_folders(template):
        folder = Storage(name_in_slot(path, spec.name, slot), StorageKind.FOLDER, folder_stack(spec))
        storage[folder] = path in written_paths
    return storage


def folders_of_slot(template: TaskSpec, service_name: str, slot: int) -> list[str]:
    """Return a slot's host folders, as their records name them. The placeholders of a node stay."""
    return [name_in_slot(path, service_name, slot) for path in data_folders(template)]


def local_volumes(template: TaskSpec, service_name: str, slot: int) -> dict[str, bool]:
    """Return the names of the node-local volumes of a slot, and whether each is mounted for writing.

    A volume that is named after one task, or after the service's id, cannot be shared and is left out.
    """
    volumes: dict[str, bool] = {}
    for mount in filter(is_node_local_volume, mounts_of(template)):
        name = name_in_slot(mount.source, service_name, slot)
        if not any(placeholder in name for placeholder in (".Task.ID", ".Task.Name", ".Service.ID")):
            volumes[name] = volumes.get(name, False) or not mount.read_only
    return volumes


def volumes_of(template: TaskSpec) -> frozenset[str]:
    """Return the names, with all their placeholders, of the volumes in which tasks leave data."""
    return frozenset([mount.source for mount in mounts_of(template) if is_node_local_volume(mount)])


def written_directories(template: TaskSpec) -> frozenset[str]:
    """Return those of `volumes_of` that tasks write, and that are plain directories of their node."""
    mounts = (mount for mount in mounts_of(template) if is_node_local_volume(mount) and not mount.read_only)
    return frozenset([mount.source for mount in mounts if mount.volume is None or not mount.volume.options])


def name_in_slot(source: str, service_name: str, slot: int) -> str:
    return expand_placeholders(source, slot_values(service_name, slot)) if has_placeholder(source) else source


def name_on_node(volume: str, node: Node | None) -> str:
    if node is None:
        return volume
    return expand_placeholders(volume, {".Node.ID": node.id, ".Node.Hostname": node.description.hostname})


# -- what tasks have done


def has_run(task: Task) -> bool:
    """Whether a task has run. A short job may complete without a manager ever seeing it in RUNNING."""
    return bool(task.node_id) and (task.status.running_at > 0 or task.state in (TaskState.RUNNING, TaskState.COMPLETE))


def has_used(task: Task, storage: Storage) -> bool:
    """Whether a task is known to have used the storage. A node reports a task's folders once it has admitted it."""
    return has_run(task) or (storage.kind is StorageKind.FOLDER and bool(task.status.folders))


def may_have_written(task: Task, storage: Storage) -> bool:
    """Whether a task has got far enough to leave data. Creating its container may already fill a volume."""
    if has_used(task, storage):
        return True
    if storage.kind is StorageKind.FOLDER or is_node_fault(task) or was_withdrawn(task):
        return False
    had_container = task.state.is_terminal and task.status.container_status is not None
    return had_container or task.state in (TaskState.STARTING, TaskState.FAILED, TaskState.ORPHANED)


def placed_at(task: Task) -> float:
    """Return when a task with volumes got its node; the scheduler raises `start_after` to that time."""
    return max(task.created_at, task.start_after)


# -- nodes


def data_node(snapshot: Snapshot, node_id: str) -> Node | None:
    """Return the node with this id or, if it was removed, the node that is labelled as having its volumes."""
    return snapshot.node(node_id) or snapshot.node(min(snapshot.ids_by(Node, "volume", node_id), default=""))


def data_node_id(snapshot: Snapshot, node_id: str) -> str:
    node = data_node(snapshot, node_id)
    return node_id if node is None else node.id


def new_location(snapshot: Snapshot, storage: Storage, node_id: str, known_node_name: str = "") -> DataLocation:
    node = snapshot.node(node_id)
    hostname = known_node_name if node is None else node.description.hostname
    return DataLocation(
        location_id(storage, node_id),
        storage=storage,
        node_id=node_id,
        node_name=known_node_name if node is None else node_name(node),
        name_on_node=expand_placeholders(storage.name, {".Node.ID": node_id, ".Node.Hostname": hostname}),
    )
