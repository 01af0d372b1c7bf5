"""Apply `--filter` to the lists of nodes, services and tasks, and sort them. The rules are those of Docker's API."""

from collections.abc import Iterable

from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.view.tasks import natural
from pyswarm.proto.codec.docker.cluster.selection import check_words, is_node_kept, is_service_kept, is_task_kept
from pyswarm.proto.codec.docker.filters import Filters
from pyswarm.proto.model.objects import Node, Task


def keep_nodes(nodes: Iterable[Node], filters: Filters) -> list[Node]:
    check_words(filters)
    kept = [node for node in nodes if is_node_kept(node, filters)]
    return sorted(kept, key=lambda node: natural(node.description.hostname))


def keep_services(rows: Iterable[ServiceRow], filters: Filters) -> list[ServiceRow]:
    check_words(filters)
    kept = [row for row in rows if is_service_kept(row.service, filters)]
    return sorted(kept, key=lambda row: natural(row.service.spec.name))


def keep_tasks(listed: TaskList, filters: Filters) -> TaskList:
    """Return the list with the tasks that match. Raises InvalidArgument for an unknown desired state."""
    check_words(filters)
    kept = tuple(task for task in listed.tasks if _task_matches(task, listed, filters))
    return TaskList(kept, listed.revisions, listed.nodes, listed.services)


def _task_matches(task: Task, listed: TaskList, filters: Filters) -> bool:
    service, revision = listed.services.get(task.service_id), listed.revisions.get(task.revision_id)
    node = listed.nodes.get(task.node_id)
    node_names = (node.description.hostname, node.spec.name) if node is not None else ()
    is_on_node = filters.exact("node", *node_names) or filters.begins("node", task.node_id)
    return is_on_node and is_task_kept(task, service, revision, filters, is_alike=False, node=node)
