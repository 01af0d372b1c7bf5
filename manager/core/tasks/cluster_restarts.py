"""How long a replica waits for the node with its files after the whole cluster has restarted (pure).

The nodes come back one after the other, and the first would otherwise get every task. After an outage the leader marks
all nodes as unknown, so the oldest state of a node that is not lost tells when the cluster came back.
"""

from typing import Final

from pyswarm.common.heartbeat_timing import OUTAGE_RECONNECT_SECONDS
from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import Availability, NodeState

WAIT_SECONDS: Final = OUTAGE_RECONNECT_SECONDS
"""As long as the tasks that still ran at the outage wait for their nodes."""


def files_awaited_until(snapshot: Snapshot, task: Task, *, now: float) -> float | None:
    """Return until when a task waits for the node with its files; None if that node is not on its way back."""
    earlier = earlier_of(task)
    node, source = snapshot.node(earlier.files_node_id), snapshot.task(earlier.files_task_id)
    if node is None or source is None or node.spec.availability is not Availability.ACTIVE:
        return None
    is_back = node.status.state is NodeState.READY and not node.status.conditions
    if is_back:
        return None

    restarted_at = _recent_restart(snapshot, now)
    if restarted_at is None or source.created_at >= restarted_at:
        return None
    was_lost_since = is_lost(node) and node.status.changed_at > restarted_at
    return None if was_lost_since else restarted_at + WAIT_SECONDS


def _recent_restart(snapshot: Snapshot, now: float) -> float | None:
    """Return when the cluster came back, or None if a node has been up for longer than the wait."""
    times = []
    for node in snapshot.nodes():
        if is_lost(node):
            continue
        if not 0 <= now - node.status.changed_at < WAIT_SECONDS:
            return None
        times.append(node.status.changed_at)
    return min(times, default=None)
