"""Apply `--filter` to the lists of nodes, services and tasks, and sort them. The rules are those of Docker's API."""

from collections.abc import Iterable

from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.view.table import natural_key
from pyswarm.common.docker_api.cluster.list_filters import (
    check_filter_values,
    node_matches,
    service_matches,
    task_matches,
)
from pyswarm.common.docker_api.filters import Filters
from pyswarm.proto.model.objects import Node, Task


def filter_nodes(nodes: Iterable[Node], filters: Filters) -> list[Node]:
    check_filter_values(filters)
    matching = [node for node in nodes if node_matches(node, filters)]
    return sorted(matching, key=lambda node: natural_key(node.description.hostname))


def filter_services(rows: Iterable[ServiceRow], filters: Filters) -> list[ServiceRow]:
    check_filter_values(filters)
    matching = [row for row in rows if service_matches(row.service, filters)]
    return sorted(matching, key=lambda row: natural_key(row.service.spec.name))


def filter_tasks(tasks: TaskList, filters: Filters) -> TaskList:
    """Return the list with the tasks that match. Raises InvalidArgument for an unknown desired state."""
    check_filter_values(filters)
    matching = tuple(task for task in tasks.tasks if _task_matches(task, tasks, filters))
    return TaskList(matching, tasks.revisions, tasks.nodes, tasks.services)


def _task_matches(task: Task, tasks: TaskList, filters: Filters) -> bool:
    service, revision = tasks.services.get(task.service_id), tasks.revisions.get(task.revision_id)
    node = tasks.nodes.get(task.node_id)
    node_names = (node.description.hostname, node.spec.name) if node is not None else ()
    is_on_node = filters.exact("node", *node_names) or filters.prefix("node", task.node_id)
    return is_on_node and task_matches(task, service, revision, filters, has_equivalent_spec=False, node=node)
