"""`pyswarm volume history` and `volume discard`: a volume's snapshots, backups and retained copies."""

import click

from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import confirm, yes_option
from pyswarm.cli.commands.shared import (
    echo_list,
    echo_stderr,
    echo_warnings,
    format_option,
    no_trunc_option,
    quiet_option,
)
from pyswarm.cli.commands.volumes.operations import call, find_volume, node_option
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.managed_volumes import HISTORY_COLUMNS, history_rows, select_history_entry
from pyswarm.cli.view.volumes.operations import describe_entry, describe_operation
from pyswarm.cli.view.volumes.retained_copies import KEEP_REMEDY, may_need_copies
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.volumes import Backup


@click.command(cls=Command, help="List a volume's snapshots, backups and saved copies.")
@node_option
@format_option
@no_trunc_option
@quiet_option
@click.argument("name", metavar="VOLUME")
@pass_settings
def history(settings: Settings, node: str, format_: str, no_trunc: bool, quiet: bool, name: str) -> None:
    report = find_volume(settings, name, node=node)
    nodes = call(settings, lambda client: client.control.nodes()) if report.retained_copies else ()
    removed = {copy.node_id for copy in report.retained_copies} - {node.id for node in nodes}
    rows = history_rows(report.volume, SYSTEM_CLOCK.now(), no_trunc=no_trunc, removed_node_ids=removed)
    echo_list(rows, HISTORY_COLUMNS, format_=format_, quiet=quiet)
    if report.operation is not None:
        echo_stderr(f"In progress: {describe_operation(report.operation)}.")
    if report.backup_problem:
        echo_warnings([report.backup_problem])


@click.command(cls=Command, help="Delete a snapshot or a saved copy.")
@node_option
@yes_option
@click.argument("name", metavar="VOLUME")
@click.argument("id", metavar="ID")
@pass_settings
def discard(settings: Settings, node: str, yes: bool, name: str, id: str) -> None:
    report = find_volume(settings, name, node=node, copy_id=id)
    volume = report.volume
    copy = select_history_entry(volume, id) if id else None
    if copy is None:
        kinds = "snapshot or saved copy" if volume.cluster else "saved copy"
        raise NotFound(f'volume {name} has no {kinds} "{id}"', remedy=f"`pyswarm volume history {name}` lists them.")
    if isinstance(copy, Backup):
        raise InvalidArgument(
            f"{id} is a backup on a backup target, and `volume discard` deletes only data that is kept on nodes",
            remedy="Backups that are not protected are removed by the retention policy: see "
            "`pyswarm volume update --backup-keep`.",
        )
    if may_need_copies(report):
        echo_warnings([KEEP_REMEDY])
    confirm(f"This permanently deletes {describe_entry(copy, SYSTEM_CLOCK.now())} of volume {name}.", yes=yes)
    call(settings, lambda client: client.discard(name, node=volume.node_id, id=copy.id))
    click.echo(id)
