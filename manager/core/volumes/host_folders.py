"""Where the host folders of a stack or a service are, and what a task must find in them (pure except for its caches).

They are in the `DataLocation` records once a task has used them. Before that, the services say what the nodes had
at the deploy. `scheduler/mounts/folder_placement.py` chooses the node, and the node checks.
"""

from collections.abc import Iterator
from functools import cached_property, lru_cache
from itertools import chain
from operator import attrgetter

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.rules.storage.host_folders import (
    FOLDER_LABEL,
    awaited_folder,
    created_sources,
    folder_stack,
    is_to_create,
    is_within,
    protected_folders,
    shared_folders,
)
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.common.specs.storage.volume_options import single_node_volumes
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.tasks.task_data import data_node, folders_of_slot, name_in_slot, name_on_node
from pyswarm.manager.core.volumes.locations import VolumeLocations, locations_of_service, node_of
from pyswarm.manager.core.volumes.shared_data import DataGroup, SharedData
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, Storage, StorageKind, UseState
from pyswarm.proto.model.objects import HostFolder, Service, Task
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import FolderState

_LABELLED_STATES = {"empty": FolderState.EMPTY, "filled": FolderState.FILLED}


def has_folders(snapshot: Snapshot, spec: ServiceSpec) -> bool:
    """Whether host folders may decide a service's node: its own, or those of a service that shares its volume."""
    if protected_folders(spec):
        return True
    return bool(single_node_volumes(spec.task_template) and snapshot.ids_by(Service, "folders", folder_stack(spec)))


def stack_folders(snapshot: Snapshot, spec: ServiceSpec) -> "StackFolders":
    """Return the folders of a stored service's stack. All tasks and nodes share one reading of a snapshot."""
    readings, stack = _readings_of(snapshot), folder_stack(spec)
    key = stack, "" if stack else spec.name
    if key not in readings:
        readings[key] = StackFolders(snapshot, spec)
    return readings[key]


@lru_cache(maxsize=1)
def _readings_of(_snapshot: Snapshot) -> dict[tuple[str, str], "StackFolders"]:
    return {}


class StackFolders:
    """The folders of the stack to which `spec` belongs, or else of that service alone. It need not exist yet.

    A `path` is as `folders_of_slot` returns it.
    """

    def __init__(self, snapshot: Snapshot, spec: ServiceSpec) -> None:
        self._snapshot = snapshot
        self._stack = folder_stack(spec)
        self._services = _services_of(snapshot, spec)
        self._locations = VolumeLocations(snapshot)
        self._by_place: dict[tuple[str, str], HostFolder] = {}
        """By the name of its record, and node id."""
        self._used: dict[str, list[HostFolder]] = {}
        self._found: dict[str, list[HostFolder]] = {}
        """By path, oldest first: what tasks have used, and what `up` has found."""
        self._found_filled: dict[tuple[str, str], float] = {}
        """By path and node id, when the newest service was created for which `up` has found content there."""
        self._group_node_ids: dict[DataGroup, list[str]] = {}

        for service in sorted(self._services, key=attrgetter("created_at")):
            for folder in (*service.found_folders, *_found_by_up(service.spec)):
                self._found.setdefault(folder.path, []).append(_with_current_node(snapshot, folder))
                if folder.state is FolderState.FILLED:
                    self._found_filled[folder.path, folder.node_id] = service.created_at

        of_stack = snapshot.found_by(DataLocation, "project", self._stack)
        records = {location.id: location for location in of_stack}
        # A service may have used the path before it joined the stack, or under an earlier release.
        for name in sorted({spec.name, *(service.spec.name for service in self._services)}):
            records |= {each.id: each for each in locations_of_service(snapshot, name) if _is_folder(each.storage)}
        for location in sorted(records.values(), key=self._recency):
            self._read(location)

    @cached_property
    def shared_data(self) -> SharedData:
        return SharedData(self._services)

    def node_ids_of(self, group: DataGroup) -> list[str]:
        """Return the nodes that are known to have a folder of the group's services, in the order of those."""
        if group not in self._group_node_ids:
            folders = (folder for member in group.members for folder in self.locate(member.spec, 1))
            self._group_node_ids[group] = list(dict.fromkeys(folder.node_id for folder in folders))
        return self._group_node_ids[group]

    def locate(self, spec: ServiceSpec, slot: int) -> list[HostFolder]:
        """Return those of the slot's folders that a node is known to have."""
        paths = folders_of_slot(spec.task_template, spec.name, slot) if not spec.mode.is_per_node else ()
        return [folder for path in paths if (folder := self.find(spec, slot, path)) is not None]

    def find(self, spec: ServiceSpec, slot: int, path: str) -> HostFolder | None:
        """Return the slot's own folder, or else that of the stack's other tasks, unless constraints exclude it."""
        own = self._own(spec, slot, path)
        if own is not None or path not in shared_folders(spec):
            return own
        others = chain(reversed(self._used.get(path, ())), reversed(self._found.get(path, ())))
        return next((other for other in others if self.allows(spec, other.node_id)), None)

    def awaited(self, spec: ServiceSpec, task: Task) -> HostFolder | None:
        """Return the known folder whose content a task misses on its node."""
        node, missed = self._snapshot.node(task.node_id), awaited_folder(task)
        paths = folders_of_slot(spec.task_template, spec.name, task.slot)
        path = next((path for path in paths if name_on_node(path, node) == missed), missed)
        return self.find(spec, task.slot, path)

    def has_used(self, spec: ServiceSpec, slot: int, path: str) -> bool:
        return self._own(spec, slot, path) is not None

    def was_used(self, path: str) -> bool:
        return path in self._used

    def allows(self, spec: ServiceSpec, node_id: str) -> bool:
        """Whether the service's constraints admit a node. A removed node meets none."""
        node, constraints = self._snapshot.node(node_id), spec.task_template.placement.constraints
        return not constraints or (node is not None and satisfies(node, constraints))

    def requirement(self, spec: ServiceSpec, slot: int, path: str, node_id: str) -> HostFolder:
        """Return what a task of the slot must find at `path` on a node (see `Task.required_folders`)."""
        known = self.find(spec, slot, path)
        on_node = name_on_node(path, self._snapshot.node(node_id))
        # A mount with Docker's option to create its source gets that, unless there is content to lose.
        mount_creates = path in (name_in_slot(each, spec.name, slot) for each in created_sources(spec.task_template))

        if known is None or _may_start_empty(spec, known, node_id, mount_creates=mount_creates):
            up_creates = is_to_create(spec, path) or (known is not None and known.is_created)
            return HostFolder(
                on_node, FolderState.MISSING if up_creates or mount_creates else FolderState.UNKNOWN, up_creates
            )

        # Without a report, as just after an upgrade, only the task's own node may have the folder empty.
        if_unknown = FolderState.EMPTY if known.node_id == node_id else FolderState.FILLED
        disk_id = known.disk_id if self._needs_same_folder(spec, slot, known, node_id) else ""
        return HostFolder(on_node, known.state or if_unknown, known.is_created, disk_id=disk_id)

    def _needs_same_folder(self, spec: ServiceSpec, slot: int, known: HostFolder, node_id: str) -> bool:
        """Whether another node's own copy will not do. A user who has ruled out the known node has chosen that copy."""
        written = (name_in_slot(path, spec.name, slot) for path in host_data_paths(spec.task_template))
        may_return = self._snapshot.node(known.node_id) is not None and self.allows(spec, known.node_id)
        has_content = known.state is not FolderState.EMPTY
        return known.node_id != node_id and may_return and has_content and known.path in written

    def _own(self, spec: ServiceSpec, slot: int, path: str) -> HostFolder | None:
        # The name in a record of an earlier release has all its placeholders.
        used = filter(_is_folder, self._locations.of_service(spec.name).get(slot, ()))
        candidates = [storage for storage in used if name_in_slot(storage.name, spec.name, slot) == path]
        for storage in sorted(candidates, key=self._precedence, reverse=True):
            copy = self._locations.latest_of_slot(spec.name, slot, storage)
            if copy is not None and copy.use.has_run:
                folder = self._by_place.get((storage.name, copy.node_id))
                return None if folder is None else replace(folder, path=path)
        return None

    def _read(self, location: DataLocation) -> None:
        if not any(use.has_run and use.state is not UseState.LEFT for use in location.slots):
            return
        path, (node_id, name) = location.storage.name, node_of(self._snapshot, location)
        is_filled = self._was_found_filled(location, node_id)
        state = FolderState.FILLED if is_filled else location.folder_state
        folder = HostFolder(path, state, location.is_created, node_id, name, location.disk_id)
        self._used.setdefault(path, []).append(folder)
        self._by_place[path, node_id] = folder

    def _was_found_filled(self, location: DataLocation, node_id: str) -> bool:
        """Whether `up` has found content since the last report. If it found none, a disk may be unmounted."""
        if location.folder_state and any(use.has_run for use in location.tasks):
            return False
        found_at = self._found_filled.get((location.storage.name, node_id))
        if found_at is None:
            return False
        known_ids = {use.service_id for use in location.slots} if location.folder_state else set()
        known = filter(None, map(self._snapshot.service, known_ids))
        return all(service.created_at < found_at for service in known)

    def _precedence(self, storage: Storage) -> tuple[bool, bool]:
        """Only the folders of the present stack are kept up to date."""
        return storage.kind is StorageKind.FOLDER, storage.stack == self._stack

    def _recency(self, location: DataLocation) -> tuple[bool, bool, bool, bool, float]:
        is_current = any(use.state is UseState.CURRENT for use in location.slots)
        return *self._precedence(location.storage), is_current, bool(location.tasks), location.updated_at


def _may_start_empty(spec: ServiceSpec, known: HostFolder, node_id: str, *, mount_creates: bool) -> bool:
    is_cleared_at_boot = is_within(known.path, "/tmp") and known.node_id == node_id
    return always_fails_over(spec) or is_cleared_at_boot or (mount_creates and known.state is FolderState.EMPTY)


def _services_of(snapshot: Snapshot, spec: ServiceSpec) -> tuple[Service, ...]:
    if stack := folder_stack(spec):
        return snapshot.found_by(Service, "stack", stack)
    service = snapshot.service_by_name(spec.name)
    return () if service is None else (service,)


def _is_folder(storage: Storage) -> bool:
    return storage.kind in (StorageKind.FOLDER, StorageKind.HOST_PATH)


def _found_by_up(spec: ServiceSpec) -> Iterator[HostFolder]:
    for path in protected_folders(spec):
        state, _, node_id = spec.labels.get(FOLDER_LABEL + path, "").partition(":")
        if state in _LABELLED_STATES:
            yield HostFolder(path, _LABELLED_STATES[state], node_id=node_id)


def _with_current_node(snapshot: Snapshot, folder: HostFolder) -> HostFolder:
    if (node := data_node(snapshot, folder.node_id)) is None:
        return replace(folder, node_name=folder.node_name or folder.node_id)
    return replace(folder, node_id=node.id, node_name=node_name(node))
