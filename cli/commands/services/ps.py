"""`pyswarm service ps` and `node ps`: list the tasks of services or of nodes."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run_query
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.services.task_list import TASK_FILTERS, echo_tasks
from pyswarm.cli.commands.shared import (
    echo_each_failure,
    filter_option,
    format_option,
    no_trunc_option,
    parse_filters,
    quiet_option,
    run_for_each,
)
from pyswarm.cli.records import TaskList
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.proto.errors import SwarmError


@click.command(cls=Command, help="List the tasks of one or more services.")
@filter_option
@format_option
@quiet_option
@no_trunc_option
@click.option("--no-resolve", is_flag=True, help="Do not map IDs to names")
@click.argument("names", metavar="SERVICE...", nargs=-1, required=True)
@pass_settings
def ps(
    settings: Settings,
    filters: Sequence[str],
    format_: str,
    quiet: bool,
    no_trunc: bool,
    no_resolve: bool,
    names: Sequence[str],
) -> None:
    criteria = parse_filters(filters, TASK_FILTERS)

    async def find() -> tuple[TaskList | None, list[SwarmError]]:
        async with connect(settings) as client:
            services, failures = await run_for_each(names, client.service)
            ids = [service.id for service in services]
            return (await client.tasks(service_ids=ids) if ids else None), failures

    tasks, failures = run_query(find())
    if tasks is not None:
        echo_tasks(tasks, criteria, format_=format_, quiet=quiet, no_trunc=no_trunc, no_resolve=no_resolve)
    echo_each_failure(failures)


@click.command("ps", cls=Command, help="List tasks running on one or more nodes (default: the connected manager).")
@filter_option
@format_option
@quiet_option
@no_trunc_option
@click.option("--no-resolve", is_flag=True, help="Do not map IDs to names")
@click.argument("names", metavar="[NODE...]", nargs=-1)
@pass_settings
def node_ps(
    settings: Settings,
    filters: Sequence[str],
    format_: str,
    quiet: bool,
    no_trunc: bool,
    no_resolve: bool,
    names: Sequence[str],
) -> None:
    criteria = parse_filters(filters, TASK_FILTERS)

    async def find() -> tuple[TaskList | None, list[SwarmError]]:
        async with connect(settings) as client:
            nodes, failures = await run_for_each(names or ("self",), client.node)
            return await client.tasks(node_ids=[n.id for n in nodes]) if nodes else None, failures

    tasks, failures = run_query(find())
    if tasks is not None:
        echo_tasks(tasks, criteria, format_=format_, quiet=quiet, no_trunc=no_trunc, no_resolve=no_resolve)
    echo_each_failure(failures)
