"""`pyswarm down`: remove a Compose project's services and networks, and on request its data and images."""

from collections.abc import Sequence

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run
from pyswarm.cli.client.storage.stack_volumes import StackVolume
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.options import check_timeout, discard_writes_option, project_options, timeout_option
from pyswarm.cli.commands.compose.questions import confirm_discarding
from pyswarm.cli.commands.confirmation import ask, has_terminal, yes_option
from pyswarm.cli.commands.following import TerminalProgress
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.library.projects.loading import ProjectOptions
from pyswarm.cli.library.projects.mounts.paths import display_path
from pyswarm.cli.library.projects.volume_names import path_of_volume
from pyswarm.cli.library.up.down import (
    DownPlan,
    Removal,
    describe_volume,
    down_plan_text,
    load_for_removal,
    plan_down,
    take_down,
)
from pyswarm.cli.library.up.written_files import describe_loss
from pyswarm.cli.settings import Settings
from pyswarm.common.rules.storage.folder_volumes import COPY_DAYS


@click.command(
    cls=Command,
    help="Remove the services and networks of a Compose project. Its data stays unless asked. With SERVICE, remove "
    "only that service and those that depend on it.",
)
@project_options
@click.option(
    "-v", "--volumes", is_flag=True, help="Also delete the project's volumes; of its folders, a copy is saved"
)
@click.option(
    "--rmi",
    type=click.Choice(["local", "all"]),
    is_flag=False,
    flag_value="local",
    help="Also remove the project's built images and shipped files; both values mean the same",
)
@click.option(
    "--remove-orphans", is_flag=True, help="No effect: services that the file no longer defines are always removed"
)
@click.option("--dry-run", is_flag=True, help="Show what would be removed, and change nothing")
@timeout_option
@yes_option
@discard_writes_option
@click.argument("services", metavar="[SERVICE...]", nargs=-1)
@pass_settings
def down(
    settings: Settings,
    project_options: ProjectOptions,
    volumes: bool,
    rmi: str | None,
    remove_orphans: bool,  # noqa: ARG001 - accepted because Compose's users type it
    dry_run: bool,
    timeout: int | None,
    yes: bool,
    discard_writes: bool,
    services: tuple[str, ...],
) -> None:
    # As in Compose, a name alone selects the whole stack, whatever files the current folder has.
    is_name_only = bool(project_options.name) and project_options == ProjectOptions(name=project_options.name)
    project = None if is_name_only else load_for_removal(replace(project_options, services=services))
    stack = project_options.name if project is None else project.name

    asks_about_folders = volumes and not yes and has_terminal()
    removal = Removal(
        stack=stack,
        project=project,
        keys=services,
        is_named=bool(project_options.name),
        folders=None if asks_about_folders else volumes,
        volumes=volumes,
        images=rmi is not None,
        discard_writes=discard_writes or yes or volumes,
    )

    while plan := run(_down(settings, removal, dry_run=dry_run, timeout=timeout)):
        if plan.losses:
            confirm_discarding(plan.losses)
            removal = replace(removal, discard_writes=True)
        if plan.undecided_folders:
            removal = replace(removal, folders=_confirm_removing(stack, plan.undecided_folders))


async def _down(settings: Settings, removal: Removal, *, dry_run: bool, timeout: int | None) -> DownPlan | None:
    """Remove the services; or change nothing, and return a plan about which the user must first be asked."""
    async with connect(settings) as client:
        plan = await plan_down(client, removal)
        check_timeout([row.service for row in plan.targets.rows], timeout)

        if dry_run:
            click.echo(down_plan_text(plan))
            echo_warnings([*plan.warnings, describe_loss(plan.losses)] if plan.losses else plan.warnings)
            return None
        if plan.losses or plan.undecided_folders:
            return plan

        result = await take_down(client, plan, TerminalProgress())
    _echo_kept(removal, result.kept_volumes)
    return None


def _confirm_removing(stack: str, folders: Sequence[StackVolume]) -> bool:
    echo_stderr("These volumes hold what programs wrote into the project's folders, which Compose would not delete:")
    for volume in folders:
        path = path_of_volume(stack, volume.name)
        echo_stderr(f"  {display_path(path[0])}: {describe_volume(volume)}" if path else f"  {describe_volume(volume)}")
    return ask(f"Delete them too, and retain a copy for up to {COPY_DAYS} days?")


def _echo_kept(removal: Removal, volumes: Sequence[StackVolume]) -> None:
    if not volumes:
        return
    click.echo("Data is kept, and the next `pyswarm up` uses it again:")
    for volume in volumes:
        click.echo(f"  {describe_volume(volume)}")
    if not removal.keys:  # only a deployed service tells all its volumes
        click.echo(f"To delete it, run this command again with {'--yes' if removal.volumes else '--volumes'}.")
