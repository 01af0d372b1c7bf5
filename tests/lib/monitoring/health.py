"""Assess listed services as the managers do, for tests that have no manager."""

from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.common.rules.tasks.health import assess
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import NodeState


def with_health(rows: Sequence[ServiceRow], task_list: TaskList, *, now: float) -> list[ServiceRow]:
    """Fill in the `health` of the rows. `task_list` has all tasks of their services."""
    tasks: defaultdict[str, list[Task]] = defaultdict(list)
    for task in task_list.tasks:
        tasks[task.service_id].append(task)
    lost = {id for id, node in task_list.nodes.items() if node.status.state in (NodeState.DOWN, NodeState.DISCONNECTED)}

    def assessed(row: ServiceRow) -> ServiceRow:
        assessment = assess(row.service, tasks[row.service.id], desired=row.desired, lost_node_ids=lost, now=now)
        return replace(row, health=assessment.health, assessed_at=now)

    return [assessed(row) for row in rows]
