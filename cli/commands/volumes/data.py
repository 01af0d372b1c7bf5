"""`pyswarm data …`: one list of all that can be brought back. The commands for each kind do the work."""

from collections.abc import Sequence
from functools import partial
from typing import Final

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run_with
from pyswarm.cli.client.storage.volumes import VolumesClient
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import confirm, yes_option
from pyswarm.cli.commands.shared import echo_list, format_option, quiet_option
from pyswarm.cli.commands.stacks import releases
from pyswarm.cli.commands.volumes import kept, restore
from pyswarm.cli.commands.volumes.cluster_lists import fail_for_nodes
from pyswarm.cli.commands.volumes.operations import call
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.library.volumes.backups import plan_restore
from pyswarm.cli.library.volumes.saved_data import SavedData, SavedVolume, find_saved_data, list_saved_data
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.table import SHORT_ID, Row, column
from pyswarm.cli.view.volumes.retained_copies import KEEP_REMEDY, may_need_copies
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.printable import escape_line
from pyswarm.common.values.human import ago, human_duration, size
from pyswarm.proto.errors import InvalidArgument

COLUMNS: Final = (
    column("ID", "ID"),
    column("TYPE", "Type"),
    column("SAVED", "SavedSince"),
    column("EXPIRES IN", "ExpiresIn"),
    column("SIZE", "Size"),
    column("LOCATION", "Location"),
    column("CONTENT", "Content"),
    column("ORIGIN", "Origin"),
)

data = CommandGroup("data", help="List and bring back saved data: what deploys, moves and backups have put aside.")


@data.command("ls", help="List saved data, newest first. Of a volume's backups, only the latest is listed.")
@format_option
@quiet_option
@click.argument("stack", metavar="[STACK]", default="")
@pass_settings
def list_data(settings: Settings, format_: str, quiet: bool, stack: str) -> None:
    saved = run_with(connect(settings), lambda client: list_saved_data(client, stack))
    now = SYSTEM_CLOCK.now()
    echo_list([_row(item, now) for item in saved.items], COLUMNS, format_=format_, quiet=quiet)
    fail_for_nodes(saved.failures, answered=saved.answered, remedy="`pyswarm node ls` shows their status and version.")


@data.command(
    "restore",
    help="Bring saved data back. A restore point returns with its release, and other data of a volume in place; what "
    "they replace is saved in turn. Files are copied into DIRECTORY on this machine (default: kept-ID), or with - "
    "written to standard output as a tar archive.",
)
@click.option("--dry-run", is_flag=True, help="Show what would be replaced, and change nothing")
@yes_option
@wait_options("the data is back")
@click.argument("id", metavar="ID")
@click.argument("directory", default="")
@pass_settings
def restore_data(settings: Settings, dry_run: bool, yes: bool, detach: bool, id: str, directory: str) -> None:
    item, context = _find(settings, id), click.get_current_context()
    if item.kind == "files":
        if dry_run:
            click.echo(escape_line(f"This copies {item.content} to this machine, and replaces nothing."))
        else:
            context.invoke(kept.copy_kept, id=item.id, directory=directory)
        return

    volume = item.volumes[0]
    if directory:
        raise InvalidArgument(
            f"{id} is a {item.kind} of {item.content}, which cannot be copied into a directory",
            remedy=f"To look at it first, run `pyswarm volume restore --as NEW_VOLUME {volume.name} {volume.id}`.",
        )
    if item.kind == "restore point":
        releases.roll_back_with_data(settings, item.stack, point_id=item.id, dry_run=dry_run, yes=yes, detach=detach)
    else:
        plan = call(settings, partial(plan_restore, name=volume.name, id=volume.id, node=volume.node_id))
        restore.confirm_and_restore(settings, plan, dry_run=dry_run, yes=yes, detach=detach)


@data.command("rm", help="Delete saved data. Backups expire by their policy instead.")
@yes_option
@click.argument("ids", metavar="ID...", nargs=-1, required=True)
@pass_settings
def remove_data(settings: Settings, yes: bool, ids: Sequence[str]) -> None:
    items = list(dict.fromkeys(_find(settings, id) for id in ids))
    if backup := next((item for item in items if item.kind == "backup"), None):
        raise InvalidArgument(
            f"{backup.id[:SHORT_ID]} is a backup, which only the retention policy removes",
            remedy="Nothing was deleted. See `pyswarm volume update --backup-keep`.",
        )
    lines = (escape_line(f"  {item.id[:SHORT_ID]}: {item.content} ({item.origin or item.kind})") for item in items)
    confirm("\n".join(("This permanently deletes:", *lines, *_warnings(settings, items))), yes=yes)

    for item in items:
        for volume in item.volumes:
            call(settings, partial(_discard, volume))
        if item.volumes:
            click.echo(item.id[:SHORT_ID])
    if file_ids := [item.id for item in items if item.kind == "files"]:
        kept.remove_sets(settings, file_ids)


def _warnings(settings: Settings, items: Sequence[SavedData]) -> list[str]:
    names = {volume.name for item in items for volume in item.volumes}
    reports = call(settings, lambda client: client.reports()) if names else ()
    return [KEEP_REMEDY] if any(report.volume.name in names and may_need_copies(report) for report in reports) else []


async def _discard(volume: SavedVolume, client: VolumesClient) -> None:
    await client.discard(volume.name, node=volume.node_id, id=volume.id)


def _find(settings: Settings, id: str) -> SavedData:
    return run_with(connect(settings), lambda client: find_saved_data(client, id))


def _row(item: SavedData, now: float) -> Row:
    return {
        "ID": item.id[:SHORT_ID],
        "Type": item.kind,
        "Stack": item.stack,
        "Service": item.service,
        "SavedAt": rfc3339_micros(item.saved_at),
        "SavedSince": ago(item.saved_at, now),
        "ExpiresIn": human_duration(max(item.expires_at - now, 0)) if item.expires_at else "-",
        "Size": size(item.size_bytes) if item.size_bytes else "N/A",
        "SizeBytes": item.size_bytes,
        "Location": item.location,
        "Content": item.content,
        "Origin": item.origin,
    }
