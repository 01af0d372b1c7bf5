"""`pyswarm stack backup`."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.following import background_wait, run_and_follow
from pyswarm.cli.commands.shared import backup_target_option, echo_prediction, echo_stderr, echo_warnings
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.library.stacks.backup import check_complete, plan_backup, refusals_of, wait_for_backup
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.operations import result_lines
from pyswarm.common.printable import escape_line


@click.command(
    cls=Command,
    help="Back up the volumes of a stack. Tasks are paused briefly, as by `volume backup`. A warning names the data "
    "that is left out, and the command fails if a volume could not be backed up.",
)
@backup_target_option
@click.option("--dry-run", is_flag=True, help="Show what would be backed up, and change nothing")
@wait_options("the backups end")
@click.argument("name", metavar="STACK")
@pass_settings
def backup(settings: Settings, target: str, dry_run: bool, detach: bool, name: str) -> None:
    async def back_up() -> None:
        async with connect(settings) as client:
            plan = await plan_backup(client, name, target=target)
            if dry_run:
                echo_warnings(plan.warnings)
                echo_prediction(plan.effect, plan.details)
                return

            started = await plan.apply(client)
            # The refusals follow at the end, as the error.
            echo_warnings([warning for warning in plan.warnings if warning not in refusals_of(started)])
            for line in plan.details:
                echo_stderr(escape_line(f"Backing up {line}"))
            if detach:
                for id in filter(None, (each.operation_id for each in started.sets)):
                    click.echo(id)
                check_complete(refusals_of(started))
                return

            async with background_wait():
                result = await wait_for_backup(client, started)
            for operation in result.operations:
                for line in result_lines(operation, {}):
                    click.echo(escape_line(line))
            result.check()

    run_and_follow(back_up(), status_command="pyswarm volume ls --nodes")
