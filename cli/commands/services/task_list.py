"""Print a task list, for `node ps`, `service ps` and `stack ps`."""

from pyswarm.cli.commands.shared import echo_list
from pyswarm.cli.records import TaskList
from pyswarm.cli.view.services.tasks import TASK_COLUMNS, task_rows
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.cluster.list_filters import check_filter_values
from pyswarm.common.docker_api.cluster.task_filters import task_matches
from pyswarm.common.docker_api.filters import Filters
from pyswarm.proto.model.objects import Task

TASK_FILTERS = ("id", "name", "label", "node", "desired-state")


def echo_tasks(
    tasks: TaskList,
    filters: Filters,
    *,
    format_: str,
    quiet: bool,
    no_trunc: bool,
    no_resolve: bool,
) -> None:
    matching = filter_tasks(tasks, filters)
    rows = task_rows(matching, now=SYSTEM_CLOCK.now(), no_trunc=no_trunc, no_resolve=no_resolve)
    echo_list(rows, TASK_COLUMNS, format_=format_, quiet=quiet)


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
