"""What all steps of placing one revision's tasks share (pure except for the `NodeTable`)."""

from msgspec import Struct

from pyswarm.manager.core.scheduler.affinity import RevisionAffinityFilter
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Task
from pyswarm.proto.model.reasons import Why

PlacementResult = tuple[Task, str, Why]
"""A task, the id of its node or "", and the reason if it has none."""


class PlacementGroup(Struct, frozen=True):
    snapshot: Snapshot
    revision: Revision
    table: NodeTable
    now: float
    affinity_filter: RevisionAffinityFilter | None

    def book(self, task: Task, info: NodeInfo) -> PlacementResult:
        """Record the task on the node, so that the following decisions see it."""
        self.table.book(task, info, self.revision)
        if self.affinity_filter is not None:
            self.affinity_filter.record_placement(info)
        return task, info.node.id, ""
