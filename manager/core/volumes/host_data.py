"""Find the node on which each slot has written its host paths (pure), for scheduler/mounts/placement.py.

Unlike a volume, a host path never makes a task wait: the administrator may have mounted the same storage on each node.
"""

from collections.abc import Iterator
from typing import NamedTuple

from pyswarm.common.rules.host_data import host_data_paths, preferred_host_paths
from pyswarm.manager.core.volumes.locations import has_run, volume_location_id
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task, VolumeHome
from pyswarm.proto.model.spec import ServiceSpec


class HostData(NamedTuple):
    """Host paths written on a node. `last` is the task that wrote them, if it is still stored."""

    node_id: str
    paths: frozenset[str]
    last: Task | None = None


class HostDataLocations:
    """Where a service's slots have written host paths. `service_id` is "" if the service does not exist yet."""

    def __init__(self, snapshot: Snapshot, service_id: str, spec: ServiceSpec) -> None:
        self._snapshot, self._service_id, self._name = snapshot, service_id, spec.name
        self.paths = preferred_host_paths(spec)
        self.of_last_tasks = dict(self.writes()) if self.paths else {}
        """The data of the newest task that wrote any of the paths, by slot."""

    def of(self, slot: int) -> HostData | None:
        if (data := self.of_last_tasks.get(slot)) is not None or not self.paths:
            return data
        home = self._snapshot.find(VolumeHome, volume_location_id(self._name, slot))
        paths = frozenset() if home is None else self.paths.intersection(home.host_paths)
        return HostData(home.node_id, paths) if home is not None and paths else None

    def writes(self) -> Iterator[tuple[int, HostData]]:
        """Yield the slot and data of each task that has run with any of the paths, oldest first within a slot."""
        by_revision: dict[str, frozenset[str]] = {}
        for task in filter(has_run, self._snapshot.tasks_of_service(self._service_id)):
            if task.revision_id not in by_revision:
                revision = self._snapshot.revision_of(task)
                written = frozenset() if revision is None else host_data_paths(revision.task_template)
                by_revision[task.revision_id] = self.paths & written
            if paths := by_revision[task.revision_id]:
                yield task.slot, HostData(task.node_id, paths, task)
