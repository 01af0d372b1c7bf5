"""Penalize nodes that recently failed to start tasks, whether or not they report a condition (mutable).

A node that rejects every task stays the least loaded, and would get the next task too. Penalties cover the seconds
before the node reports a condition, causes that no probe detects, and agents that report no conditions. A penalty only
changes the order of nodes; it never leaves a task pending. Owned by node_table.py, which also counts repeated crashes.

By itself, a failed start only counts as one more task of the service, so that a registry outage does not send all
replicas to the one node that has not tried yet. The node is ranked last once it is shown to be at fault: it reports a
condition, or the same revision runs on another node.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState

PENALTY_SECONDS: Final = 120.0
"""Longer than the default restart backoff."""

STRIKES_MAX: Final = 2
"""A node that was at fault for this many revisions, with no start in between, is ranked last for all tasks."""

_START_ERROR_EXIT_CODE: Final = 128
"""What the runtime records for a container that it could not set up."""


@dataclass(slots=True)
class _Revision:
    runs_somewhere: bool
    failed_at: dict[str, float] = field(default_factory=dict)
    """By node id: when a task last failed to start there."""
    at_fault: set[str] = field(default_factory=set)


class Penalties:
    def __init__(self) -> None:
        self.revisions: dict[str, _Revision] = {}
        """The revisions that have had failed starts, by id. While this is empty, there are no penalties."""
        self._strikes: dict[str, dict[str, float]] = {}
        """By node id and revision id: the latest failed starts for which the node was at fault."""
        self._suspect_until: dict[str, float] = {}
        self._last_start_at: dict[str, float] = {}

    def replay(self, snapshot: Snapshot, failures: Iterable[Task]) -> None:
        """Rebuild the penalties from the stored tasks of the services that `failures` belong to."""
        service_ids = {task.service_id for task in failures if _failed_to_start(task)}
        tasks = [task for service_id in sorted(service_ids) for task in snapshot.tasks_of_service(service_id)]
        for task in sorted(tasks, key=lambda task: task.status.running_at or task.status.timestamp):
            if task.status.running_at:
                self.record_start(task)
            else:
                self.record_failure(task, snapshot)

    def record_failure(self, task: Task, snapshot: Snapshot) -> None:
        if not task.node_id or not _failed_to_start(task):
            return
        revision = self.revisions.get(task.revision_id)
        if revision is None:
            siblings = (t for t in snapshot.tasks_of_service(task.service_id) if t.spec_version == task.spec_version)
            revision = self.revisions[task.revision_id] = _Revision(any(t.state is TaskState.RUNNING for t in siblings))
        revision.failed_at[task.node_id] = task.status.timestamp
        if revision.runs_somewhere or task.status.node_condition:
            self._blame(task.node_id, task.revision_id)

    def record_start(self, task: Task) -> None:
        """Record that a task runs. This clears its node's penalty and blames the nodes that failed to start it."""
        self.forget_node(task.node_id)
        self._last_start_at[task.node_id] = task.status.running_at
        revision = self.revisions.get(task.revision_id)
        if revision is None:
            return
        revision.failed_at.pop(task.node_id, None)
        revision.at_fault.discard(task.node_id)
        if not revision.runs_somewhere:
            revision.runs_somewhere = True
            for node_id in revision.failed_at:
                self._blame(node_id, task.revision_id)
        if not revision.failed_at:
            self.forget_revision(task.revision_id)

    def record_deletion(self, task: Task, snapshot: Snapshot) -> None:
        if task.revision_id in self.revisions and snapshot.revision_of(task) is None:
            self.forget_revision(task.revision_id)

    def forget_node(self, node_id: str) -> None:
        self._strikes.pop(node_id, None)
        self._suspect_until.pop(node_id, None)
        self._last_start_at.pop(node_id, None)

    def has_failed(self, node_id: str, revision_id: str, now: float) -> bool:
        """Return whether the node recently failed to start a task of the revision, regardless of fault."""
        revision = self.revisions.get(revision_id)
        return revision is not None and revision.failed_at.get(node_id, -PENALTY_SECONDS) + PENALTY_SECONDS > now

    def ranks_last(self, node_id: str, revision_id: str, now: float) -> bool:
        if self._suspect_until.get(node_id, 0.0) > now:
            return True
        return self.has_failed(node_id, revision_id, now) and node_id in self.revisions[revision_id].at_fault

    def penalized_nodes(self, revision_id: str, now: float) -> list[str]:
        """Return the ids of the nodes with either kind of penalty for a revision."""
        failed = self.revisions[revision_id].failed_at if revision_id in self.revisions else ()
        suspects = [node_id for node_id, until in self._suspect_until.items() if until > now]
        return [*suspects, *(node_id for node_id in failed if self.has_failed(node_id, revision_id, now))]

    def forget_revision(self, revision_id: str) -> None:
        self.revisions.pop(revision_id, None)
        if not self.revisions:
            self._strikes, self._suspect_until, self._last_start_at = {}, {}, {}

    def _blame(self, node_id: str, revision_id: str) -> None:
        revision = self.revisions[revision_id]
        revision.at_fault.add(node_id)
        failed_at = revision.failed_at[node_id]
        if self._last_start_at.get(node_id, 0.0) > failed_at:
            return
        strikes = {**self._strikes.get(node_id, {}), revision_id: failed_at}
        latest = sorted(strikes.items(), key=lambda strike: strike[1])[-STRIKES_MAX:]
        self._strikes[node_id] = dict(latest)
        if len(latest) == STRIKES_MAX:
            self._suspect_until[node_id] = latest[-1][1] + PENALTY_SECONDS


def _failed_to_start(task: Task) -> bool:
    """Return whether the task's program never ran. An immediate exit is usually not the node's fault."""
    status = task.status
    if status.state is TaskState.REJECTED or (status.node_condition and status.state.is_failure):
        return True
    if status.state is not TaskState.FAILED or status.running_at or status.container_status is None:
        return False
    container = status.container_status
    return container.exit_code == _START_ERROR_EXIT_CODE or (not container.exit_code and not container.pid)
