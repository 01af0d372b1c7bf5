"""Decide which nodes a task with host folders may try, and which node it waits for otherwise (pure).

A folder that `up` has created ties its tasks to that node. Any other may be shared storage, which only a node can tell:
if the task's own node does not take it, it tries others, and is withdrawn from each that lacks the content
(`orchestrator/moves/node_conditions.py`). `host_placement.py` books the task.
"""

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Final, NamedTuple

from pyswarm.common.rules.node_support.agent_features import HOST_FOLDERS
from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.rules.storage.host_folders import FOLDER_LABEL, awaited_folder, project_stack, protected_folders
from pyswarm.common.rules.tasks.restart_tracker import tracker_of
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.tasks.task_data import local_volumes
from pyswarm.manager.core.volumes.host_folders import stack_folders
from pyswarm.manager.core.volumes.locations import VolumeLocations, keeps_data
from pyswarm.proto.model.objects import HostFolder, Task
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
        self._folders = stack_folders(locations.snapshot, spec)
        self._spec = spec
        self._group = self._folders.shared_data.group_of(spec)

    @property
    def has_folders(self) -> bool:
        return bool(protected_folders(self._spec) or self._group.paths)

    @property
    def has_new_folders(self) -> bool:
        return bool(self._group.new_paths)

    @property
    def is_alone(self) -> bool:
        return len(self._group.members) <= 1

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

        follows_folder = self._is_single and (
            FOLDER_LABEL + home.path in spec.labels or home.path in self._group.written_paths
        )
        # Outside a project, a reader is spread like any other task: every node may have its configuration files.
        keeps_node = bool(project_stack(spec) or host_data_paths(spec.task_template))
        is_preferred = is_tied or follows_folder or (keeps_node and self._folders.has_used(spec, slot, home.path))
        return FolderRoute(home, is_required=is_tied and self._may_wait, is_preferred=is_preferred)

    def _route_to_members(self) -> FolderRoute | None:
        """No node is known to have the task's folders. Return the route to the group's node, if it must follow."""
        if not self._group.paths or not (self._group.new_paths or self._is_single):
            return None
        node_id = next((id for id in self.node_ids() if self._folders.allows(self._spec, id)), "")
        if not node_id:
            return None

        path = (self._group.new_paths or self._group.paths)[0]
        return FolderRoute(
            HostFolder(path, node_id=node_id), is_required=bool(self._group.new_paths) and self._may_wait
        )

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
        yield from self._folders.node_ids_of(self._group)
        for member in self._group.members_with_volumes:
            for volume in local_volumes(member.spec.task_template, member.spec.name, 1):
                if location := locations.of(volume):
                    yield from location.node_names

        for member in self._group.members:
            tasks = locations.snapshot.tasks_of_service(member.id)
            yield from (task.node_id for task in tasks if _is_on_its_node(task))
            if booked_node_id := locations.booked_nodes.get(member.id):
                yield booked_node_id

    @cached_property
    def checking_node_ids(self) -> frozenset[str]:
        """A node that uses Docker Engine would start the task without looking at the folder."""
        nodes = self._locations.snapshot.nodes()
        return frozenset(node.id for node in nodes if HOST_FOLDERS in node.description.features)

    @cached_property
    def first_node_ids(self) -> frozenset[str]:
        """The nodes to which all members can follow the first."""
        nodes = filter(None, map(self._locations.snapshot.node, self.checking_node_ids))
        return frozenset(node.id for node in nodes if all(satisfies(node, each) for each in self._group.constraints))

    def tried_nodes(self, task: Task) -> Mapping[str, str]:
        """Return the nodes from which the slot was withdrawn since it last ran or changed, with the folder of each."""
        if not self._may_wait:
            return {}  # no node turns it away any more
        return {folder.node_id: folder.path for folder in tracker_of(task).lacked_folders}


def _is_on_its_node(task: Task) -> bool:
    return task.is_live and task.state >= TaskState.ASSIGNED and not awaited_folder(task)
