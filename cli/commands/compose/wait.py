"""`pyswarm compose wait`: wait until the containers of services have exited, and exit with their status."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import run_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.down import down
from pyswarm.cli.commands.compose.options import group_options
from pyswarm.cli.commands.compose.selection import find_tasks, main_members, select
from pyswarm.cli.library.projects.running.exits import ContainerExit, exits_of, has_pending_exit, superseded_ids
from pyswarm.cli.library.projects.running.members import Member
from pyswarm.cli.library.projects.running.selected import Selection, require_deployed
from pyswarm.cli.settings import Settings
from pyswarm.common.concurrency.retry import retry_while_unavailable
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.states import UpdateState

_POLL_SECONDS: Final = 0.5
_ROLLED_BACK: Final = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED)


@click.command(
    cls=Command,
    help="Wait until the containers of services have exited. Exits with the status of the first that has failed, or 0.",
)
@click.option("--down-project", is_flag=True, help="Run `down` afterwards")
@click.argument("services", metavar="SERVICE...", nargs=-1, required=True)
@pass_settings
def wait(settings: Settings, down_project: bool, services: Sequence[str]) -> int:
    exits = run_with(connect(settings), partial(_wait_for_exits, selection=select(group_options(), services)))
    if down_project:
        with down.make_context("down", [], parent=click.get_current_context().parent) as context:
            down.invoke(context)
    return next((exit.code for exit in exits if exit.code), 0)


async def _wait_for_exits(client: ControlClient, *, selection: Selection) -> list[ContainerExit]:
    """Return each replica's first exit. One that has already exited counts, since `up` waits for short programs."""
    members, tasks = await find_tasks(client, selection)
    earlier_ids, exits = superseded_ids(members, tasks), dict[str, ContainerExit]()
    while True:
        require_deployed(selection, members, verb="wait for")
        members = main_members(selection, members, verb="wait")
        tasks = replace(tasks, tasks=tuple(task for task in tasks.tasks if task.id not in earlier_ids))
        for exit in exits_of(members, tasks, ignored_ids=earlier_ids):
            if exit.name not in exits:
                exits[exit.name] = exit
                click.echo(escape_line(f'container "{exit.name}" exited with status code {exit.code}'))
        if not any(has_pending_exit(member, tasks, exits) for member in members):
            if not any(exit.code for exit in exits.values()):
                _check_not_rolled_back(members)
            return list(exits.values())
        await asyncio.sleep(_POLL_SECONDS)
        members, tasks = await retry_while_unavailable(partial(find_tasks, client, selection))


def _check_not_rolled_back(members: Sequence[Member]) -> None:
    """The previous version's success must not pass for that of the version under test."""
    for member in members:
        if member.row.service.update_status.state in _ROLLED_BACK:
            raise FailedPrecondition(
                f"the last update of {member.key} was rolled back, so this is the previous version's status",
                remedy=f"To test your version, run `pyswarm compose run --rm --build {member.key}`.",
            )
