"""`pyswarm volume restore`: restore a volume and those mounted with it, or all volumes of lost nodes."""

from contextlib import nullcontext
from functools import partial

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import confirm, yes_option
from pyswarm.cli.commands.following import WaitTimedOut, wait_limit
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.commands.volumes.operations import (
    call,
    echo_phase,
    echo_result,
    echo_retained_copies,
    echo_started,
    node_option,
    operation_wait_options,
    run_operation,
)
from pyswarm.cli.failure import error_text
from pyswarm.cli.library.volumes import lost
from pyswarm.cli.library.volumes.backups import VolumeRestore, plan_restore
from pyswarm.cli.library.waits.volume_operations import OperationFollower
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.managed_volumes import RestorePlan
from pyswarm.cli.view.volumes.operations import lost_volumes_notice
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, SwarmError
from pyswarm.proto.model.volumes import VolumeOperation


@click.command(
    cls=Command,
    help=(
        "Restore a volume from a backup, snapshot or saved copy. ID is an id or a label from `volume history` "
        "(default: the latest backup). Volumes that tasks mount together are restored together, from the same "
        "moment. The data that is replaced is kept until `data rm`."
    ),
)
@click.option("--as", "new_name", metavar="NAME", help="Restore into a new volume, and leave this one as it is")
@click.option(
    "--to",
    "to_node",
    default="",
    metavar="NODE",
    help="Node to restore on (default: the volume's, or another if that is down or removed)",
)
@click.option(
    "--all-lost",
    is_flag=True,
    help="Restore every volume whose node is down or removed, or has lost it, and list the services that do not start",
)
@click.option("--only", is_flag=True, help="Restore a volume alone, even if tasks mount it together with others")
@node_option
@click.option("--dry-run", is_flag=True, help="Show what would be replaced, and change nothing")
@yes_option
@operation_wait_options
@click.argument("name", metavar="[VOLUME]", required=False)
@click.argument("id", metavar="[ID]", required=False)
@pass_settings
def restore(
    settings: Settings,
    new_name: str | None,
    to_node: str,
    all_lost: bool,
    only: bool,
    node: str,
    dry_run: bool,
    yes: bool,
    detach: bool,
    name: str | None,
    id: str | None,
) -> None:
    if "" in (new_name, id):  # an unset shell variable must not replace the volume, or select another backup
        raise InvalidArgument(
            f"{'--as' if new_name == '' else 'the ID'} is empty", remedy="Give it a value, or leave it out."
        )
    if dry_run and new_name:
        raise click.UsageError("--dry-run cannot be combined with --as, which replaces nothing")
    if all_lost:
        if name is not None or new_name or node:
            raise click.UsageError("--all-lost cannot be combined with VOLUME, --as or --node")
        _restore_all_lost(settings, to_node=to_node, only=only, dry_run=dry_run, yes=yes, detach=detach)
        return
    if name is None:
        raise click.UsageError("give a VOLUME, or --all-lost")

    plan = call(
        settings,
        partial(plan_restore, name=name, node=node, id=id or "", new_name=new_name or "", to_node=to_node, only=only),
    )
    confirm_and_restore(settings, plan, dry_run=dry_run, yes=yes, detach=detach)


def confirm_and_restore(settings: Settings, plan: VolumeRestore, *, dry_run: bool, yes: bool, detach: bool) -> None:
    echo_warnings(plan.warnings)
    notice = "\n".join(map(escape_line, plan.details))
    if dry_run:
        click.echo(notice)
        return
    if plan.is_risky:
        confirm(notice, yes=yes)
    run_operation(settings, lambda client: plan.apply(client.control), detach=detach)


def _restore_all_lost(settings: Settings, *, to_node: str, only: bool, dry_run: bool, yes: bool, detach: bool) -> None:
    plans, failed = call(settings, partial(lost.plan_restores, to_node=to_node, only=only, on_error=_echo_error))
    count = len(failed) + sum(len(plan.volumes) for plan in plans)
    if plans:
        lines = lost_volumes_notice(plans, to_node=to_node, now=SYSTEM_CLOCK.now())
        notice = "\n".join(map(escape_line, lines))
        if dry_run:
            click.echo(notice)
        else:
            confirm(notice, yes=yes)
            failed += _restore_sets(settings, plans, to_node=to_node, only=only, detach=detach)
    if not (detach or dry_run):
        wait_seconds = lost.START_SECONDS if count > len(failed) else 0
        try:
            call(settings, lambda client: lost.report_services(client.control, wait_seconds))
        except SwarmError as error:
            echo_warnings([f"failed to check the services: {error.message}. `pyswarm service ls` shows their state."])
    if failed:
        raise FailedPrecondition(
            f"{'cannot' if dry_run else 'failed to'} restore {len(failed)} of {count} volumes: {', '.join(failed)}",
            remedy="Fix the causes above, and run the command again: it skips the volumes that were restored.",
        )


def _restore_sets(settings: Settings, plans: list[RestorePlan], *, to_node: str, only: bool, detach: bool) -> list[str]:
    """Restore several sets at a time, and return the names of the volumes that failed. The causes are printed."""
    restores = lost.SetRestores(settings, plans, to_node=to_node, only=only)
    succeeded: list[VolumeOperation] = []

    async def follow(operation: VolumeOperation) -> None:
        if detach:
            echo_started(operation)
            return
        follower = OperationFollower(settings, operation, echo_phase)
        await follower.run()
        echo_result(follower)
        succeeded.append(follower.operation)

    async def run_workers() -> None:
        async with nullcontext() if detach else wait_limit():
            await restores.run(follow, on_error=_echo_error)

    try:
        run(run_workers())
    except (KeyboardInterrupt, WaitTimedOut):
        echo_stderr("Interrupted, but the restores that have started continue. To stop one: pyswarm volume cancel NAME")
        if remaining := restores.not_started:
            echo_stderr(f"Not started: {', '.join(remaining)}. Run the command again to restore them.")
        raise
    echo_retained_copies(settings, succeeded)
    return restores.failed


def _echo_error(error: SwarmError) -> None:
    echo_stderr(error_text(error))
