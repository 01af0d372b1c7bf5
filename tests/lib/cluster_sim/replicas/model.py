"""What the models of disks, room and versions share.

They read specs, and the nodes and states of tasks. They read nothing that the managers record in order to decide, and
call none of the managers' rules.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import NamedTuple

from lib.cluster_sim.invariants import InvariantBroken

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.spec import TaskSpec
from pyswarm.proto.model.states import Availability, NodeState, TaskState


class Replica(NamedTuple):
    service_id: str
    slot: int | str
    """The node, for a global service."""


class Verdicts:
    """Counts the checks, so that a run shows which rules it has tested."""

    def __init__(self, counts: Counter[str], fail: Callable[[InvariantBroken], None]) -> None:
        self._counts, self._fail = counts, fail

    def check(self, rule: str, holds: bool, violation: str) -> None:
        self._counts[f"checked: {rule}"] += 1
        if not holds:
            self._fail(InvariantBroken(f"{rule}: {violation}"))

    def excuse(self, why: str) -> None:
        self._counts[f"excused: {why}"] += 1


def replica_of(task: Task) -> Replica:
    return Replica(task.service_id, task.slot or task.node_id)


def tasks_of(snapshot: Snapshot, replica: Replica) -> list[Task]:
    """Return the replica's tasks, oldest first; none once it is scaled away."""
    tasks = snapshot.tasks_of_service(replica.service_id)
    return [task for task in tasks if task.desired_state < TaskState.REMOVE and replica_of(task) == replica]


def template_of(snapshot: Snapshot, task: Task) -> TaskSpec:
    revision = snapshot.revision_of(task)
    assert revision is not None, f"task {task.id} has lost its revision"
    return revision.task_template


def name_of(snapshot: Snapshot, task: Task) -> str:
    service = snapshot.service(task.service_id)
    return f"{service.spec.name if service else task.service_id}.{replica_of(task).slot} ({task.id[:6]})"


def written_tasks(commit: Commit) -> Iterator[tuple[Task | None, Task]]:
    """Yield each task that was created or updated, after its earlier state."""
    for event in commit.events:
        if isinstance(event.object, Task) and event.action != "delete":
            yield event.old if isinstance(event.old, Task) else None, event.object


def placed_tasks(commit: Commit) -> Iterator[Task]:
    for old, task in written_tasks(commit):
        if task.state is TaskState.ASSIGNED and (old is None or old.state < TaskState.ASSIGNED):
            yield task


def is_open(node: Node | None) -> bool:
    return node is not None and node.status.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
