"""`pyswarm service ps` and `node ps`, and the task list that `stack ps` also prints."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import query_with
from pyswarm.cli.command_classes import Command, all_of
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_each_failure,
    echo_list,
    filter_option,
    format_option,
    no_trunc_option,
    parse_filters,
    quiet_option,
    run_for_each,
)
from pyswarm.cli.records import TaskList
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.tasks import TASK_COLUMNS, task_rows
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.cluster.list_filters import check_filter_values
from pyswarm.common.docker_api.cluster.task_filters import task_matches
from pyswarm.common.docker_api.filters import Filters
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.objects import Task

TASK_FILTERS = ("id", "name", "label", "node", "desired-state")


task_list_options = all_of(
    filter_option,
    format_option,
    quiet_option,
    no_trunc_option,
    click.option("--no-resolve", is_flag=True, help="Do not map IDs to names"),
)


@click.command(cls=Command, help="List the tasks of one or more services.")
@task_list_options
@click.argument("names", metavar="SERVICE...", nargs=-1, required=True)
@pass_settings
def ps(settings: Settings, /, names: Sequence[str], **options: Any) -> None:
    async def find(client: ControlClient) -> tuple[TaskList | None, list[SwarmError]]:
        services, failures = await run_for_each(names, client.service)
        return await client.tasks(service_ids=[service.id for service in services]) if services else None, failures

    list_tasks(settings, find, **options)


@click.command("ps", cls=Command, help="List the tasks on one or more nodes. The default is the connected manager.")
@task_list_options
@click.argument("names", metavar="[NODE...]", nargs=-1)
@pass_settings
def node_ps(settings: Settings, /, names: Sequence[str], **options: Any) -> None:
    async def find(client: ControlClient) -> tuple[TaskList | None, list[SwarmError]]:
        nodes, failures = await run_for_each(names or ("self",), client.node)
        return await client.tasks(node_ids=[node.id for node in nodes]) if nodes else None, failures

    list_tasks(settings, find, **options)


def list_tasks(
    settings: Settings,
    find: Callable[[ControlClient], Awaitable[tuple[TaskList | None, list[SwarmError]]]],
    *,
    filters: Sequence[str],
    format_: str,
    quiet: bool,
    no_trunc: bool,
    no_resolve: bool,
) -> None:
    """Print the tasks that `find` returns, and then its failures. The options are those of `task_list_options`."""
    criteria = parse_filters(filters, TASK_FILTERS)
    tasks, failures = query_with(connect(settings), find)
    if tasks is not None:
        rows = task_rows(
            filter_tasks(tasks, criteria), now=SYSTEM_CLOCK.now(), no_trunc=no_trunc, no_resolve=no_resolve
        )
        echo_list(rows, TASK_COLUMNS, format_=format_, quiet=quiet)
    echo_each_failure(failures)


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
