"""Where the host folders of a Compose project are, and what a task must find in them (pure except for its caches).

They are in the `DataLocation` records once a task has used them. Before that, the services' labels say what `up` has
found. `scheduler/mounts/folder_placement.py` chooses the node, and the node checks.
"""

from collections.abc import Iterator
from functools import lru_cache
from itertools import chain
from operator import attrgetter

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.host_folders import FOLDER_LABEL, TO_CREATE, project_stack, protected_folders
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.tasks.task_data import data_node
from pyswarm.manager.core.volumes.locations import VolumeLocations, location_records, locations_of_service, node_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, Storage, StorageKind, UseState
from pyswarm.proto.model.objects import HostFolder, Service
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import FolderState

_LABELLED_STATES = {"empty": FolderState.EMPTY, "filled": FolderState.FILLED}


def project_folders(snapshot: Snapshot, spec: ServiceSpec) -> "ProjectFolders":
    """Return the folders of a stored service's project. All tasks and nodes share one reading of a snapshot."""
    by_stack, stack = _projects_of(snapshot), project_stack(spec)
    if stack not in by_stack:
        by_stack[stack] = ProjectFolders(snapshot, spec)
    return by_stack[stack]


@lru_cache(maxsize=1)
def _projects_of(_snapshot: Snapshot) -> dict[str, "ProjectFolders"]:
    return {}


class ProjectFolders:
    """The folders of the stack to which `spec` belongs. That service need not exist yet."""

    def __init__(self, snapshot: Snapshot, spec: ServiceSpec) -> None:
        self._snapshot = snapshot
        self.services = snapshot.found_by(Service, "project", project_stack(spec))
        self._locations = VolumeLocations(snapshot)
        self._by_place: dict[tuple[str, str], HostFolder] = {}
        """By path and node id."""
        self._used: dict[str, list[HostFolder]] = {}
        self._found: dict[str, list[HostFolder]] = {}
        """By path, oldest first: what tasks have used, and what `up` has found."""

        for service in sorted(self.services, key=attrgetter("created_at")):
            for folder in _found_by_up(service.spec):
                self._found.setdefault(folder.path, []).append(_with_current_node(snapshot, folder))
        records = list(location_records(snapshot).found_by(DataLocation, "project", project_stack(spec)))
        # A service may have written the path before `up` took it over.
        for name in sorted({spec.name, *(service.spec.name for service in self.services)}):
            records += (
                each for each in locations_of_service(snapshot, name) if each.storage.kind is StorageKind.HOST_PATH
            )
        for location in sorted(records, key=_recency):
            self._read(location)

    def locate(self, spec: ServiceSpec, slot: int) -> list[HostFolder]:
        """Return those of the slot's folders that a node is known to have."""
        return [folder for path in protected_folders(spec) if (folder := self.find(spec, slot, path)) is not None]

    def find(self, spec: ServiceSpec, slot: int, path: str) -> HostFolder | None:
        """Return the slot's own folder, or else that of the project's other tasks, unless constraints exclude it."""
        others = chain(reversed(self._used.get(path, ())), reversed(self._found.get(path, ())))
        own = self._own(spec, slot, path)
        return own or next((other for other in others if self.allows(spec, other.node_id)), None)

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
        known, is_new = self.find(spec, slot, path), is_to_create(spec, path)
        if known is None or always_fails_over(spec):
            may_create = is_new or (known is not None and known.is_created)
            return HostFolder(path, FolderState.MISSING if may_create else FolderState.UNKNOWN, may_create)
        # An agent of 0.4.0 has reported nothing, so only the task's own node may have the folder empty.
        if_unknown = FolderState.EMPTY if known.node_id == node_id else FolderState.FILLED
        return HostFolder(path, known.state or if_unknown, known.is_created)

    def _own(self, spec: ServiceSpec, slot: int, path: str) -> HostFolder | None:
        for storage in (Storage(path, StorageKind.FOLDER, project_stack(spec)), Storage(path, StorageKind.HOST_PATH)):
            copy = self._locations.latest_of_slot(spec.name, slot, storage)
            if copy is not None and copy.use.has_run:
                return self._by_place.get((path, copy.node_id))
        return None

    def _read(self, location: DataLocation) -> None:
        if not any(use.has_run and use.state is not UseState.LEFT for use in location.slots):
            return
        path, (node_id, name) = location.storage.name, node_of(self._snapshot, location)
        is_filled = self._was_found_filled(location, node_id)
        state = FolderState.FILLED if is_filled else location.folder_state
        folder = HostFolder(path, state, location.is_created, node_id, name)
        self._used.setdefault(path, []).append(folder)
        self._by_place[path, node_id] = folder

    def _was_found_filled(self, location: DataLocation, node_id: str) -> bool:
        """Whether `up` has found content since the last report. If it found none, a disk may be unmounted."""
        if location.folder_state and any(use.has_run for use in location.tasks):
            return False
        known_ids = {use.service_id for use in location.slots} if location.folder_state else set()
        known_since = max((service.created_at for service in self.services if service.id in known_ids), default=-1.0)
        newcomers = (service for service in self.services if service.created_at > known_since)
        label = FOLDER_LABEL + location.storage.name
        return any(service.spec.labels.get(label) == f"filled:{node_id}" for service in newcomers)


def _recency(location: DataLocation) -> tuple[bool, bool, bool, float]:
    is_current = any(use.state is UseState.CURRENT for use in location.slots)
    return location.storage.kind is StorageKind.FOLDER, is_current, bool(location.tasks), location.updated_at


def _found_by_up(spec: ServiceSpec) -> Iterator[HostFolder]:
    for path in protected_folders(spec):
        state, _, node_id = spec.labels.get(FOLDER_LABEL + path, "").partition(":")
        if state in _LABELLED_STATES:
            yield HostFolder(path, _LABELLED_STATES[state], node_id=node_id)


def is_to_create(spec: ServiceSpec, path: str) -> bool:
    return spec.labels.get(FOLDER_LABEL + path) == TO_CREATE


def _with_current_node(snapshot: Snapshot, folder: HostFolder) -> HostFolder:
    if (node := data_node(snapshot, folder.node_id)) is None:
        return replace(folder, node_name=folder.node_name or folder.node_id)
    return replace(folder, node_id=node.id, node_name=node_name(node))
