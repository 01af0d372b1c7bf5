"""Where the host folders of a Compose project are, and what a task must find in them (pure except for its caches).

The evidence is what the nodes have reported for the project's tasks, the `FolderHome` records that outlive those, and
what `up` found before the first start. `scheduler/mounts/folder_placement.py` chooses the node, and the node checks.
"""

import math
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.host_folders import FOLDER_LABEL, TO_CREATE, data_folders, project_stack, protected_folders
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.volumes.locations import has_run, volume_location_id
from pyswarm.manager.core.volumes.relocation import data_node
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import FolderHome, HostFolder, Service, Task, VolumeHome
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import FolderState, VolumePolicy

_LABELLED_STATES = {"empty": FolderState.EMPTY, "filled": FolderState.FILLED}


class Observation(NamedTuple):
    """A folder as it was at the time `at`. `user` is a slot's `volume_location_id`, or "" if `up` saw it."""

    at: float
    user: str
    folder: HostFolder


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
        self._own: dict[tuple[str, str], HostFolder] = {}
        self._used: dict[str, list[HostFolder]] = {}
        self._found: dict[str, list[HostFolder]] = {}
        """By path, oldest first: what tasks have reported, and what `up` has found."""
        self._states: dict[tuple[str, str], FolderState] = {}
        self._created: set[tuple[str, str]] = set()
        for _, user, seen in sorted(self._observe(spec), key=attrgetter("at")):
            self._own[user, seen.path] = folder = _with_current_node(snapshot, seen)
            (self._used if user else self._found).setdefault(folder.path, []).append(folder)
            # The newest report counts, whoever made it: one service may empty what another has filled. What `up` has
            # found never lowers the state, since a disk may not have been mounted.
            if folder.state is FolderState.FILLED or (user and folder.state):
                self._states[folder.path, folder.node_id] = folder.state
            if folder.is_created:
                self._created.add((folder.path, folder.node_id))

    def locate(self, spec: ServiceSpec, slot: int) -> list[HostFolder]:
        """Return those of the slot's folders that a node is known to have."""
        return [folder for path in protected_folders(spec) if (folder := self.find(spec, slot, path)) is not None]

    def find(self, spec: ServiceSpec, slot: int, path: str) -> HostFolder | None:
        """Return the slot's own folder, or else that of the project's other tasks, unless constraints exclude it."""
        others = chain(reversed(self._used.get(path, ())), reversed(self._found.get(path, ())))
        own = self._own.get((volume_location_id(spec.name, slot), path))
        if (folder := own or next((other for other in others if self.allows(spec, other.node_id)), None)) is None:
            return None
        place = path, folder.node_id
        return replace(folder, state=self._states.get(place, folder.state), is_created=place in self._created)

    def has_used(self, spec: ServiceSpec, slot: int, path: str) -> bool:
        return (volume_location_id(spec.name, slot), path) in self._own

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

    def _observe(self, spec: ServiceSpec) -> Iterator[Observation]:
        for home in self._snapshot.found_by(FolderHome, "project", project_stack(spec)):
            yield from (Observation(home.updated_at, home.id, folder) for folder in home.folders)
        for name in sorted({spec.name, *(service.spec.name for service in self.services)}):
            yield from self._recorded_by_older_release(name)
        for service in self.services:
            for path in protected_folders(service.spec):
                state, _, node_id = service.spec.labels.get(FOLDER_LABEL + path, "").partition(":")
                if state in _LABELLED_STATES:
                    yield Observation(service.created_at, "", HostFolder(path, _LABELLED_STATES[state], False, node_id))
            for task, folders in used_folders(self._snapshot, service):
                at = (
                    task.status.timestamp if task.state.is_terminal else math.inf if task.is_wanted else task.updated_at
                )
                yield from (Observation(at, volume_location_id(service.spec.name, task.slot), f) for f in folders)

    def _recorded_by_older_release(self, service_name: str, slot: int = 1) -> Iterator[Observation]:
        while (home := self._snapshot.find(VolumeHome, volume_location_id(service_name, slot))) is not None:
            for path in home.host_paths:
                yield Observation(0.0, home.id, HostFolder(path, node_id=home.node_id, node_name=home.hostname))
            slot += 1


def used_folders(snapshot: Snapshot, service: Service) -> Iterator[tuple[Task, Sequence[HostFolder]]]:
    """Yield each task that has used protected folders, with what it has reported; oldest first within a slot."""
    for task in snapshot.tasks_of_service(service.id) if protected_folders(service.spec) else ():
        folders: Sequence[HostFolder] = task.status.folders
        if not folders and has_run(task) and (revision := snapshot.revision_of(task)) is not None:
            folders = [HostFolder(path) for path in data_folders(revision.task_template)]
        if folders:
            yield task, [_with_current_node(snapshot, replace(folder, node_id=task.node_id)) for folder in folders]


def is_to_create(spec: ServiceSpec, path: str) -> bool:
    return spec.labels.get(FOLDER_LABEL + path) == TO_CREATE


def _with_current_node(snapshot: Snapshot, folder: HostFolder) -> HostFolder:
    if (node := data_node(snapshot, folder.node_id)) is None:
        return replace(folder, node_name=folder.node_name or folder.node_id)
    return replace(folder, node_id=node.id, node_name=node_name(node))
