"""Where the host folders of a Compose project are, and what a task must find in them (pure except for its caches).

They are in the `DataLocation` records once a task has used them. Before that, the services' labels say what `up` has
found. `scheduler/mounts/folder_placement.py` chooses the node, and the node checks.
"""

from collections.abc import Iterator
from functools import lru_cache
from itertools import chain
from operator import attrgetter

from msgspec.structs import replace

from pyswarm.common.rules.host_folders import FOLDER_LABEL, TO_CREATE, project_stack, protected_folders
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.tasks.task_data import data_node
from pyswarm.manager.core.volumes.locations import location_records, node_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, UseState
from pyswarm.proto.model.objects import HostFolder, Service
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import FolderState, VolumePolicy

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
        self._own: dict[tuple[str, int, str], HostFolder] = {}
        """By service name, slot and path."""
        self._used: dict[str, list[HostFolder]] = {}
        self._found: dict[str, list[HostFolder]] = {}
        """By path, oldest first: what tasks have used, and what `up` has found."""

        for service in sorted(self.services, key=attrgetter("created_at")):
            for folder in _found_by_up(service.spec):
                self._found.setdefault(folder.path, []).append(_with_current_node(snapshot, folder))
        records = location_records(snapshot).found_by(DataLocation, "project", project_stack(spec))
        for location in sorted(records, key=lambda location: (bool(location.tasks), location.version)):
            self._read(location)

    def locate(self, spec: ServiceSpec, slot: int) -> list[HostFolder]:
        """Return those of the slot's folders that a node is known to have."""
        return [folder for path in protected_folders(spec) if (folder := self.find(spec, slot, path)) is not None]

    def find(self, spec: ServiceSpec, slot: int, path: str) -> HostFolder | None:
        """Return the slot's own folder, or else that of the project's other tasks, unless constraints exclude it."""
        others = chain(reversed(self._used.get(path, ())), reversed(self._found.get(path, ())))
        own = self._own.get((spec.name, slot, path))
        return own or next((other for other in others if self.allows(spec, other.node_id)), None)

    def has_used(self, spec: ServiceSpec, slot: int, path: str) -> bool:
        return (spec.name, slot, path) in self._own

    def was_used(self, path: str) -> bool:
        return path in self._used

    def allows(self, spec: ServiceSpec, node_id: str) -> bool:
        """Whether the service's constraints admit a node. A removed node meets none."""
        node, constraints = self._snapshot.node(node_id), spec.task_template.placement.constraints
        return not constraints or (node is not None and satisfies(node, constraints))

    def requirement(self, spec: ServiceSpec, slot: int, path: str, node_id: str) -> HostFolder:
        """Return what a task of the slot must find at `path` on a node (see `Task.required_folders`)."""
        known, is_new = self.find(spec, slot, path), is_to_create(spec, path)
        if known is None or spec.volume_policy is VolumePolicy.EMPTY:
            may_create = is_new or (known is not None and known.is_created)
            return HostFolder(path, FolderState.MISSING if may_create else FolderState.UNKNOWN, may_create)
        # An agent of 0.4.0 has reported nothing, so only the task's own node may have the folder empty.
        if_unknown = FolderState.EMPTY if known.node_id == node_id else FolderState.FILLED
        return HostFolder(path, known.state or if_unknown, known.is_created)

    def _read(self, location: DataLocation) -> None:
        slots = [use for use in location.slots if use.state is not UseState.LEFT]
        if not slots:
            return
        path, (node_id, name) = location.storage.name, node_of(self._snapshot, location)
        is_filled = self._was_found_filled(location, node_id)
        state = FolderState.FILLED if is_filled else location.folder_state
        folder = HostFolder(path, state, location.is_created, node_id, name)
        self._used.setdefault(path, []).append(folder)
        self._own.update({(use.service_name, use.slot, path): folder for use in slots})

    def _was_found_filled(self, location: DataLocation, node_id: str) -> bool:
        """Whether `up` has found content since the last report. If it found none, a disk may be unmounted."""
        if location.folder_state and any(use.has_run for use in location.tasks):
            return False
        known_ids = {use.service_id for use in location.slots} if location.folder_state else set()
        newcomers = (service for service in self.services if service.id not in known_ids)
        label = FOLDER_LABEL + location.storage.name
        return any(service.spec.labels.get(label) == f"filled:{node_id}" for service in newcomers)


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
