"""Decide which nodes a task with host folders may try, and which node it waits for otherwise (pure).

A folder that `up` has created ties its tasks to that node. Any other may be shared storage, which only a node can tell:
if the task's own node does not take it, it tries others, and is withdrawn from each that lacks the content
(`orchestrator/moves/node_conditions.py`). `host_placement.py` books the task.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from itertools import product
from typing import Final, NamedTuple

from pyswarm.common.rules.node_support.agent_features import HOST_FOLDERS
from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.rules.storage.host_folders import FOLDER_LABEL, awaited_folder, is_within, protected_folders
from pyswarm.common.rules.tasks.restart_tracker import tracker_of
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.common.specs.storage.volume_options import single_node_volumes
from pyswarm.manager.core.legacy.tasks import with_earlier_attempts
from pyswarm.manager.core.tasks.task_data import local_volumes
from pyswarm.manager.core.volumes.host_folders import is_to_create, project_folders
from pyswarm.manager.core.volumes.locations import VolumeLocations, keeps_data
from pyswarm.proto.model.objects import HostFolder, Service, Task
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import TaskState

TRIES_MAX: Final = 3
"""How many other nodes a task tries."""


class FolderRoute(NamedTuple):
    """A task tries `home` first if `is_preferred`, and then other nodes unless `is_required`. Last, it waits for it."""

    home: HostFolder
    is_required: bool
    is_preferred: bool = True


class FolderGroup:
    """The services that host folders and single-node volumes connect with `spec`. They begin on one node."""

    def __init__(self, locations: VolumeLocations, spec: ServiceSpec) -> None:
        self._locations = locations
        self._folders = project_folders(locations.snapshot, spec)
        self._spec = spec
        self.members = _connected_services(spec, self._folders.services)

        specs = [spec, *(member.spec for member in self.members)]
        self.paths = sorted({path for member_spec in specs for path in protected_folders(member_spec)})
        self.new_paths = [path for member, path in product(self.members, self.paths) if is_to_create(member.spec, path)]

    def route(self, slot: int) -> FolderRoute | None:
        """Return None if the task is the first of its group, or is free to go anywhere."""
        known_folders = self._folders.locate(self._spec, slot)
        if not known_folders:
            return self._route_to_members()
        home = max(known_folders, key=lambda folder: (folder.is_created, folder.state))
        return self._route_to_folder(home, slot)

    def _route_to_folder(self, home: HostFolder, slot: int) -> FolderRoute:
        """Return the route to a folder that a node is known to have."""
        spec = self._spec
        # A task with volumes is not withdrawn from a node, so it must not try one.
        must_not_try_others = home.is_created or keeps_data(spec.task_template)
        is_tied = must_not_try_others and self._folders.allows(spec, home.node_id)

        follows_folder = self._is_single and (FOLDER_LABEL + home.path in spec.labels or self._is_written(home.path))
        is_preferred = is_tied or follows_folder or self._folders.has_used(spec, slot, home.path)
        return FolderRoute(home, is_required=is_tied and self._may_wait, is_preferred=is_preferred)

    def _route_to_members(self) -> FolderRoute | None:
        """No node is known to have the task's folders. Return the route to the group's node, if it must follow."""
        if not self.new_paths and not self._is_single:
            return None
        node_id = next((id for id in self.node_ids() if self._folders.allows(self._spec, id)), "")
        if not node_id:
            return None

        path = (self.new_paths or self.paths)[0]
        return FolderRoute(HostFolder(path, node_id=node_id), is_required=bool(self.new_paths) and self._may_wait)

    @property
    def _is_single(self) -> bool:
        """Whether the service is a job or has one replica, and so follows what other services write."""
        return self._spec.mode.is_job or self._spec.replicas_max == 1

    @property
    def _may_wait(self) -> bool:
        return not always_fails_over(self._spec)

    def node_ids(self) -> Iterator[str]:
        """Yield the nodes that have data of the members, and then those to which their tasks have gone."""
        locations = self._locations
        for member in self.members:
            yield from (folder.node_id for folder in self._folders.locate(member.spec, 1))
            for volume in local_volumes(member.spec.task_template, member.spec.name, 1):
                if location := locations.of(volume):
                    yield from location.node_names

        for member in self.members:
            tasks = locations.snapshot.tasks_of_service(member.id)
            yield from (task.node_id for task in tasks if _is_on_its_node(task))
            if booked_node_id := locations.booked_nodes.get(member.id):
                yield booked_node_id

    @cached_property
    def checking_node_ids(self) -> frozenset[str]:
        """An older agent would start the task without looking at the folder."""
        nodes = self._locations.snapshot.nodes()
        return frozenset(node.id for node in nodes if HOST_FOLDERS in node.description.features)

    @cached_property
    def first_node_ids(self) -> frozenset[str]:
        """The nodes to which all members can follow the first."""
        specs = [member.spec for member in self.members]
        return frozenset(id for id in self.checking_node_ids if all(self._folders.allows(spec, id) for spec in specs))

    def tried_nodes(self, task: Task) -> Mapping[str, str]:
        """Return the nodes from which the slot was withdrawn since it last ran or changed, with the folder of each."""
        tracker = tracker_of(task if task.earlier is not None else self._upgraded_tasks.get(task.id, task))
        return {folder.node_id: folder.path for folder in tracker.lacked_folders}

    @cached_property
    def _upgraded_tasks(self) -> dict[str, Task]:
        snapshot = self._locations.snapshot
        service = snapshot.service_by_name(self._spec.name)
        tasks = () if service is None else with_earlier_attempts(service, snapshot.tasks_of_service(service.id))
        return {task.id: task for task in tasks}

    def _is_written(self, path: str) -> bool:
        return any(path in host_data_paths(member.spec.task_template) for member in self.members)


def _connected_services(spec: ServiceSpec, services: Iterable[Service]) -> list[Service]:
    """Return the service of `spec` and all that share data with it, directly or through others, nearest first."""
    members: list[Service] = []
    others = list(services)
    unvisited = deque([spec])
    while unvisited:
        visited = unvisited.popleft()
        connected = [other for other in others if other.spec.name == visited.name or _share_data(visited, other.spec)]
        others = [other for other in others if other not in connected]
        members += connected
        unvisited.extend(other.spec for other in connected)
    return members


def _share_data(first: ServiceSpec, second: ServiceSpec) -> bool:
    """Whether two services share a single-node volume, or a folder that is written or has yet to be created."""
    if not set(single_node_volumes(first.task_template)).isdisjoint(single_node_volumes(second.task_template)):
        return True

    written = host_data_paths(first.task_template) | host_data_paths(second.task_template)
    for one, other in product(protected_folders(first), protected_folders(second)):
        overlap = is_within(one, other) or is_within(other, one)
        if overlap and (one in written or other in written or is_to_create(first, one)):
            return True
    return False


def _is_on_its_node(task: Task) -> bool:
    return task.is_live and task.state >= TaskState.ASSIGNED and not awaited_folder(task)
