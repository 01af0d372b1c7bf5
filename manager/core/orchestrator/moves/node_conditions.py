"""Decide what node conditions mean for one service's tasks: which are withdrawn, and which updates wait (pure).

A task that has not started is withdrawn if a node in better condition is eligible. A running task is never stopped
because of a condition. The scheduler places the replacements, and restart.py decides when they start. A task is also
withdrawn from a node that lacks the content of its host folder.
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.host_folders import awaited_folder
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.scheduler.filters import lowest_severity
from pyswarm.manager.core.scheduler.mounts.destination import awaited_volume_nodes_of
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.manager.core.tasks.conditions import worst_condition
from pyswarm.manager.core.tasks.transitions import with_desired_state
from pyswarm.manager.core.volumes.host_folders import stack_folders
from pyswarm.manager.core.volumes.locations import VolumeLocations, is_pinned_to_data, keeps_data
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.conditions import DAEMON_UNRESPONSIVE, NodeCondition, Severity
from pyswarm.proto.model.objects import Move, Network, Node, Revision, Service, Task, revision_id
from pyswarm.proto.model.states import TaskState

RECHECK_SECONDS: Final = 5.0
"""How often a task that has not started looks for a better node while all eligible nodes have conditions."""


class ConditionPolicy:
    """Valid for one reconciliation of one service. `recheck_at` is when its answers may change without an event."""

    def __init__(self, snapshot: Snapshot, service: Service, *, now: float) -> None:
        self._snapshot = snapshot
        self._service = service
        self._now = now
        self._has_fixed_node = service.spec.mode.is_per_node or has_cluster_mount(service.spec.task_template)
        self._is_pinned = self._has_fixed_node or is_pinned_to_data(snapshot, service)
        self._lowest: dict[str, Severity] = {}
        self.recheck_at: float | None = None

    def withdrawn(self, task: Task) -> Task | None:
        """Return the task marked and shut down if it should start on another node instead, else None."""
        if self._has_fixed_node or not TaskState.ASSIGNED <= task.state <= TaskState.STARTING:
            return None

        if not self._is_pinned and self._has_folder_elsewhere(task):
            withdrawn = with_desired_state(task, TaskState.SHUTDOWN, task.status.err, task.status.reason)
            return replace(withdrawn, move=Move(task.status.err, self._now))

        if reason := self._condition_to_escape(task):
            return replace(with_desired_state(task, TaskState.SHUTDOWN, reason), move=Move(reason, self._now))
        return None

    def why_update_waits(self, slot: Slot) -> str:
        """Return why a slot's update must wait: a node condition blocks the only node that its new task may use."""
        running = [task for task in slot.live if task.state is TaskState.RUNNING] if self._is_pinned else ()
        node = self._snapshot.node(running[-1].node_id) if running else None
        if node is None or not node.status.conditions:
            return ""
        revision = self._snapshot.revision(revision_id(self._service.id, self._service.spec_version))
        condition = worst_condition(node, self._service.spec.task_template.networks)
        if revision is None or condition is None:
            return ""
        return _describe(node, condition) if condition.severity > self.tolerated(revision) else ""

    def tolerated(self, revision: Revision) -> Severity:
        """Return the highest severity at which the scheduler would give a node a task of this revision."""
        lowest = self._lowest_severity(revision)
        return max(lowest, Severity.DEGRADED) if self._is_pinned else lowest

    def _condition_to_escape(self, task: Task) -> str:
        """Describe the condition because of which a task should leave its node now; "" if there is none."""
        node = self._snapshot.node(task.node_id)
        if node is None or not node.status.conditions:
            return ""
        revision = self._snapshot.revision_of(task)
        if revision is None:
            return ""

        condition = worst_condition(node, revision.task_template.networks)
        if condition is None or not self._is_reason_to_withdraw(condition, task, revision):
            return ""
        if self._is_pinned and self._may_have_data_on_its_node(task):
            return ""

        has_better_node = condition.severity > self.tolerated(revision)
        if not has_better_node:
            self.recheck_at = self._now + RECHECK_SECONDS
            return ""
        return f"{_describe(node, condition)} (index {node.version})"

    def _has_folder_elsewhere(self, task: Task) -> bool:
        """Whether the task waits for a host folder that another node has. One that has vanished is awaited in place."""
        spec = self._service.spec
        folder = stack_folders(self._snapshot, spec).awaited(spec, task) if awaited_folder(task) else None
        return folder is not None and folder.node_id != task.node_id

    def _may_have_data_on_its_node(self, task: Task) -> bool:
        if task.state is TaskState.STARTING:
            return True
        # The task itself is on record, so ask as if it had no node yet.
        locations = VolumeLocations(self._snapshot, without_task_id=task.id)
        return bool(awaited_volume_nodes_of(self._snapshot, replace(task, node_id=""), locations))

    def _is_reason_to_withdraw(self, condition: NodeCondition, task: Task, revision: Revision) -> bool:
        if task.state is TaskState.STARTING:
            # Its container may be running and about to pass its health check, which only a hung runtime prevents.
            # A job's container may already be doing the work.
            return condition.type == DAEMON_UNRESPONSIVE and not self._service.spec.mode.is_job
        return condition.severity > Severity.DEGRADED or not keeps_data(revision.task_template)

    def _lowest_severity(self, revision: Revision) -> Severity:
        if revision.id not in self._lowest:
            encrypted = set(self._snapshot.ids_by(Network, "encrypted", YES))
            infos = (NodeInfo(node, node.description.resources, encrypted=encrypted) for node in self._snapshot.nodes())
            self._lowest[revision.id] = lowest_severity(infos, revision)
        return self._lowest[revision.id]


def _describe(node: Node, condition: NodeCondition) -> str:
    return f"node {node.description.hostname or node.id} has the condition {condition.type}"
