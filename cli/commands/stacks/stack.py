"""`pyswarm stack …`: the group, `ls`, `ps` and `services`. The other commands have their own modules."""

from collections.abc import Sequence
from typing import Any

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import query_with, run_query
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands.services.ls import echo_services
from pyswarm.cli.commands.services.ps import list_tasks, task_list_options
from pyswarm.cli.commands.shared import (
    echo_list,
    filter_option,
    format_option,
    parse_filters,
    quiet_option,
)
from pyswarm.cli.lazy_group import Heading, Lazy
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.filters import filter_services
from pyswarm.cli.view.services.service_rows import STACK_COLUMNS, stack_rows
from pyswarm.proto.errors import NotFound, SwarmError

SERVICE_FILTERS = ("id", "name", "label", "mode")

_DEPLOY = Lazy(".stacks.deploy:deploy", "Deploy or update a stack from Compose or Kubernetes files.")
_REMOVE = Lazy(".stacks.remove:remove", "Remove one or more stacks.")
_LAZY = {
    "config": Lazy(".stacks.deploy:config", "Print the final Compose file: merged, interpolated or translated."),
    "deploy": _DEPLOY,
    "plan": Lazy(".stacks.plan:plan", "Show what a deploy would do, and change nothing."),
    "rollback": Lazy(".stacks.plan:rollback", "Revert a stack to its state before the last deploy."),
    "up": _DEPLOY,
    "rm": _REMOVE,
    "down": _REMOVE,
}


stack = CommandGroup(
    "stack",
    lazy=_LAZY,
    headings=[Heading("Commands", "deploy plan ls services ps config rollback rm", more="up down")],
    help="Manage stacks: services described in a Compose file.",
)


@stack.command("ls", help="List stacks.")
@format_option
@quiet_option
@pass_settings
def list_stacks(settings: Settings, format_: str, quiet: bool) -> None:

    services = query_with(connect(settings), ControlClient.services)
    echo_list(stack_rows(services), STACK_COLUMNS, format_=format_, quiet=quiet, id_key="Name")


@stack.command(help="List the tasks in the stack.")
@task_list_options
@click.argument("name", metavar="STACK")
@pass_settings
def ps(settings: Settings, /, name: str, **options: Any) -> None:
    async def find(client: ControlClient) -> tuple[TaskList, list[SwarmError]]:
        await _services(client, name)
        return await client.tasks(stack=name), []

    list_tasks(settings, find, **options)


@stack.command("services", help="List the services in the stack.")
@filter_option
@format_option
@quiet_option
@click.argument("name", metavar="STACK")
@pass_settings
def services_of_stack(settings: Settings, filters: Sequence[str], format_: str, quiet: bool, name: str) -> None:
    criteria = parse_filters(filters, SERVICE_FILTERS)

    async def find() -> list[ServiceRow]:
        async with connect(settings) as client:
            return filter_services(await _services(client, name), criteria)

    echo_services(run_query(find()), format_=format_, quiet=quiet)


async def _services(client: ControlClient, stack: str) -> list[ServiceRow]:
    rows = await client.services(stack=stack)
    if not rows:
        raise NotFound(f"nothing found in stack: {stack}", remedy="Run `pyswarm stack ls` to list the stacks.")
    return rows
