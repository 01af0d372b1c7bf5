"""`pyswarm volume target …`: manage the locations that hold the backups of volumes and of the cluster's state."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.run import query_with, run_with
from pyswarm.cli.client.storage.backup_targets import BackupTargetsClient, connect_backup_targets
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import change_each, echo_list, format_option, quiet_option
from pyswarm.cli.lazy_group import Heading, Lazy
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.backup_targets import TARGET_COLUMNS, target_row
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import FailedPrecondition

_LAZY = {
    "browse": Lazy(
        ".volumes.target_contents:browse", "List a target's volumes, a volume's backups, or a backup's files."
    ),
    "restore": Lazy(
        ".volumes.target_contents:restore", "Restore any volume in a backup target, also one that was removed."
    ),
    "create": Lazy(".volumes.target_create:create", "Create a backup target, and back up the cluster state to it."),
}


target = CommandGroup(
    "target",
    lazy=_LAZY,
    headings=[Heading("Commands", "create ls browse restore resume rm")],
    help="Manage backup targets: the places that store backups.",
)


@target.command("ls", help="List backup targets.")
@format_option
@quiet_option
@pass_settings
def list_targets(settings: Settings, format_: str, quiet: bool) -> None:
    targets = query_with(connect_backup_targets(settings), BackupTargetsClient.targets)
    now = SYSTEM_CLOCK.now()
    rows = [target_row(item, now=now) for item in targets]
    echo_list(rows, TARGET_COLUMNS, format_=format_, quiet=quiet, id_key="Name")


@target.command("rm", help="Remove one or more backup targets. The backups in them are not deleted.")
@click.argument("names", metavar="TARGET...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, names: Sequence[str]) -> None:
    change_each(connect_backup_targets(settings), names, BackupTargetsClient.remove)


@target.command(help="Resume backups to a target that `pyswarm restore` has paused. Backs up the cluster state now.")
@click.argument("name", metavar="TARGET")
@pass_settings
def resume(settings: Settings, name: str) -> None:
    resumed = run_with(connect_backup_targets(settings), lambda client: client.resume(name))
    if error := resumed.cluster_backup.error:
        raise FailedPrecondition(f"backup target {name} was resumed, but the backup failed: {error}")
    click.echo(name)
