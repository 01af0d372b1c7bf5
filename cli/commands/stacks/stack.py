"""`pyswarm stack …`: the group, `ls`, `ps` and `services`. The other commands have their own modules."""

from collections.abc import Sequence
from typing import Any

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import query_with, run_query
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.services.ls import echo_services
from pyswarm.cli.commands.services.ps import list_tasks, task_list_options
from pyswarm.cli.commands.shared import (
    echo_list,
    echo_stderr,
    filter_option,
    format_option,
    parse_filters,
    quiet_option,
)
from pyswarm.cli.lazy_group import Heading, Lazy
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.filters import filter_services
from pyswarm.cli.view.services.service_rows import STACK_COLUMNS, stack_rows
from pyswarm.common import previous_release
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import NotFound, Reason, SwarmError

SERVICE_FILTERS = ("id", "name", "label", "mode")

_DEPLOY = Lazy(".stacks.deploy:deploy", "Deploy or update a stack from Compose or Kubernetes files.")
_REMOVE = Lazy(".stacks.remove:remove", "Remove one or more stacks.")
_LAZY = {
    "config": Lazy(".stacks.deploy:config", "Print the final Compose file, merged or translated."),
    "deploy": _DEPLOY,
    "plan": Lazy(".stacks.plan:plan", "Show what a deploy would do, and change nothing."),
    "logs": Lazy(".services.logs:stack_logs", "Fetch the logs of all services of a stack, even a removed one."),
    "history": Lazy(".stacks.history:history", "List a stack's releases."),
    "diff": Lazy(".stacks.history:diff", "Compare two releases, or one with what runs."),
    "rollback": Lazy(".stacks.releases:rollback", "Return a stack to an earlier release."),
    "promote": Lazy(".stacks.releases:promote", "Deploy the images of one stack's release to another."),
    "wait": Lazy(".stacks.releases:wait", "Wait for a release, by default the newest."),
    "abort": Lazy(".stacks.releases:abort", "Undo a release that is under way, and stop its one-time steps."),
    "lock": Lazy(".stacks.releases:lock", "Refuse all deploys of a stack, such as during an incident."),
    "unlock": Lazy(".stacks.releases:unlock", "Accept deploys of a stack again, whoever has locked it."),
    "backup": Lazy(".stacks.backup:backup", "Back up the volumes of a stack."),
    "maintenance": Lazy(".stacks.maintenance:maintenance", "Answer a stack's routes with a maintenance page."),
    "up": _DEPLOY,
    "rm": _REMOVE,
    "down": _REMOVE,
}


stack = CommandGroup(
    "stack",
    lazy=_LAZY,
    headings=[
        Heading("Commands", "deploy plan ls services ps logs config backup maintenance rm", more="up down"),
        Heading("Releases", "history diff rollback promote wait abort lock unlock"),
    ],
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
        await _note_releases(client, name)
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


async def _note_releases(client: ControlClient, stack: str) -> None:
    """Say on standard error if the tasks are not simply those of a release that has succeeded."""
    from pyswarm.common.rules.releases import describe_release  # `stack ls` would start more slowly

    try:
        history = await client.releases.history(stack)
    except SwarmError as error:
        if previous_release.MANAGERS_LACK_RELEASES and error.reason == Reason.UNKNOWN_METHOD:
            return
        raise
    for status in history.releases:
        if not status.is_finished or (status.number == history.current and status.failure is not None):
            echo_stderr(escape_line(f"The {describe_release(stack, status)}."))
