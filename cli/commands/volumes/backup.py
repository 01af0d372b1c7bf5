"""`pyswarm volume backup`, `verify`, `update` and `forget`: make backups, and set their schedule and retention."""

from collections.abc import Sequence
from functools import partial

import click

from pyswarm.cli.command_classes import Command, all_of
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import backup_target_option, echo_warnings
from pyswarm.cli.commands.volumes.operations import call, node_option, operation_wait_options, run_operation
from pyswarm.cli.flags.cluster_volumes import OPTION_FLAGS, parse_cluster_options
from pyswarm.cli.library.volumes.backups import start_backup
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.operations import LIVE_WARNING
from pyswarm.common.specs.storage.backup_labels import OFF
from pyswarm.proto.errors import InvalidArgument


@click.command(
    cls=Command,
    help=(
        "Back up a volume on any node. Its tasks are frozen for a snapshot (cluster volumes) or the second of two "
        "passes, so the backup is crash-consistent. Volumes that the same tasks mount are backed up with it. "
        "No earlier backup expires."
    ),
)
@backup_target_option
@click.option("--live", is_flag=True, help="Do not freeze the tasks; a database's backup may then be corrupt")
@node_option
@operation_wait_options
@click.argument("name", metavar="VOLUME")
@pass_settings
def backup(settings: Settings, target: str, live: bool, node: str, detach: bool, name: str) -> None:
    run_operation(settings, partial(start_backup, name=name, node=node, target=target, is_live=live), detach=detach)


@click.command(
    cls=Command,
    help="Check a volume's backups and standby. Removes unreferenced data from the repository, "
    "reads part of the rest back, and compares a cluster volume's standby with the original.",
)
@node_option
@operation_wait_options
@click.argument("name", metavar="VOLUME")
@pass_settings
def verify(settings: Settings, node: str, detach: bool, name: str) -> None:
    run_operation(settings, lambda client: client.verify(name, node=node), detach=detach)


@click.command(
    cls=Command,
    help="Set a volume's backup schedule, or a cluster volume's options. Other settings are not changed.",
)
@click.option("--backup", "target", metavar="TARGET|off", help="Backup target, or off for no scheduled backups")
@click.option(
    "--backup-schedule", "schedule", metavar="CRON", help='Five cron fields, in UTC; "" for the default, daily'
)
@click.option(
    "--backup-keep",
    "keep",
    metavar="PERIOD=COUNT,...",
    help='What to keep beyond 48 hours: last, hourly, daily, weekly, monthly, yearly; "" for the default, '
    "daily=7,weekly=4,monthly=6",
)
@click.option(
    "--backup-live/--no-backup-live",
    "is_live",
    default=None,
    help="Do not freeze the tasks; a database's backup may then be corrupt",
)
@click.option(
    "-o",
    "--opt",
    "options",
    multiple=True,
    metavar="KEY=VALUE",
    help="Set an option of a cluster volume, such as standby=1m; KEY= restores the default",
)
@all_of(*OPTION_FLAGS)
@node_option
@click.argument("name", metavar="VOLUME")
@pass_settings
def update(
    settings: Settings,
    /,
    target: str | None,
    schedule: str | None,
    keep: str | None,
    is_live: bool | None,
    options: Sequence[str],
    node: str,
    name: str,
    **flags: str | None,
) -> None:
    if target == "":  # an unset shell variable must not turn backups off
        raise InvalidArgument("--backup is empty", remedy="Give a target from `pyswarm volume target ls`, or `off`.")
    if parse_cluster_options(options, flags):
        if is_live or node:
            raise InvalidArgument("--backup-live and --node are only for local volumes", remedy="Leave them out.")
        flags |= {"backup": target, "backup-schedule": schedule, "backup-keep": keep}
        call(settings, lambda client: client.cluster.update(name, parse_cluster_options(options, flags)))
        click.echo(name)
        return
    if (target, schedule, keep, is_live) == (None, None, None, None):
        raise InvalidArgument(
            "nothing to update", remedy="Give --backup, --opt or another flag from `pyswarm volume update --help`."
        )
    target = "" if target == OFF else target
    call(
        settings,
        lambda client: client.set_policy(name, node=node, target=target, schedule=schedule, keep=keep, is_live=is_live),
    )
    if is_live:
        echo_warnings([LIVE_WARNING])
    click.echo(name)


@click.command(
    cls=Command,
    help=(
        "Remove the managers' record of a `local` volume. That includes its backup policy. Its data and its "
        "repository stay, and `volume target restore` can still restore from that."
    ),
)
@node_option
@click.argument("name", metavar="VOLUME")
@pass_settings
def forget(settings: Settings, node: str, name: str) -> None:
    call(settings, lambda client: client.forget(name, node=node))
    click.echo(name)
