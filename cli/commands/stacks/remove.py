"""`pyswarm stack rm`."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.following import WaitTimedOut, wait_limit
from pyswarm.cli.commands.shared import (
    echo_each_failure,
    echo_stderr,
    run_for_names,
)
from pyswarm.cli.commands.stacks.changes import echo_changes
from pyswarm.cli.flags.waiting import is_wait_requested, wait_options
from pyswarm.cli.library.stacks.removal import remove_stack, stack_task_ids
from pyswarm.cli.library.waits.tasks import wait_until_stopped
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import NotFound


@click.command("rm", cls=Command, help="Remove one or more stacks.")
@wait_options("all tasks have ended. The default is not to wait", waits_by_default=False)
@click.argument("names", metavar="STACK...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, detach: bool | None, names: Sequence[str]) -> None:
    waits = is_wait_requested(detach)
    untouched = list(names)

    async def remove_one(client: ControlClient, name: str) -> None:
        untouched.remove(name)
        tasks = await stack_task_ids(client, name) if waits else []
        try:
            echo_changes(await remove_stack(client, name))
        except NotFound:
            # Not an error: a teardown script need not know whether the stack exists.
            echo_stderr(f"Nothing found in stack: {name}")
        try:
            async with wait_limit():
                await wait_until_stopped(client, tasks, notify=echo_stderr)
        except WaitTimedOut:
            if untouched:
                echo_stderr(f"Not removed: {', '.join(untouched)}. Run the command again to remove them.")
            raise

    echo_each_failure(run_for_names(connect(settings), names, remove_one))
