"""`pyswarm service rebalance`: spread tasks evenly over the nodes again."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.following import background_wait, run_and_follow
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.library.waits.tasks import wait_until_moved
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.moved_files import moved_files_notice


@click.command(
    cls=Command,
    help=(
        "Spread the tasks of services evenly over their nodes. The default is all services. As few tasks as possible "
        "are moved, each after its replacement is running, within the service's --move-parallelism."
    ),
)
@click.option("--dry-run", is_flag=True, help="Only show which tasks would be moved where")
@wait_options("the tasks have moved")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output")
@click.argument("names", metavar="[SERVICE...]", nargs=-1)
@pass_settings
def rebalance(settings: Settings, dry_run: bool, detach: bool, quiet: bool, names: Sequence[str]) -> None:
    async def move() -> None:
        async with connect(settings) as client:
            moves = await client.rebalance(names, dry_run=dry_run)
            for planned in moves if dry_run or not quiet else ():
                click.echo(f"{planned.name}: {planned.from_node} -> {planned.to_node}")
            if not moves:
                click.echo("Nothing to move: the tasks are spread evenly.")
                return

            task_ids = [planned.task_id for planned in moves]
            listing = await client.tasks(ids=task_ids)
            if notice := moved_files_notice(listing, listing.tasks):
                echo_stderr(notice)
            if not dry_run and not detach:
                notify = (lambda _: None) if quiet else click.echo
                async with background_wait():
                    await wait_until_moved(client, task_ids, notify=notify)

    run_and_follow(move(), status_command="pyswarm service ls")
