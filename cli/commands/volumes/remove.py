"""`pyswarm volume rm` and `prune`."""

from collections.abc import Sequence
from functools import partial

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.local_only import reaches_node, require_local_node
from pyswarm.cli.client.local.node_files import node_file_reader
from pyswarm.cli.client.local.runtime import connect_runtime, report_event
from pyswarm.cli.client.run import run, run_with
from pyswarm.cli.client.storage.stack_volumes import remove_node_volume
from pyswarm.cli.client.storage.volume_lookup import VolumeLookup
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import InScript, confirm, force_or_yes_option, yes_option
from pyswarm.cli.commands.shared import (
    collect_failures,
    echo_each_failure,
    echo_warnings,
    parse_filters,
)
from pyswarm.cli.commands.volumes.volume import cluster_option
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import VOLUME_FILTERS, VolumeSelection, prune_event, select_volumes
from pyswarm.common.node.kept_volumes import read_kept_volumes_for_pruning
from pyswarm.common.node.required_volumes import RequiredVolumes
from pyswarm.common.printable import escape_message
from pyswarm.proto.errors import NotFound, SwarmError


@click.command(
    "rm",
    cls=Command,
    help="Remove one or more volumes and their data. A volume that is in use cannot be removed. "
    "A cluster volume's snapshots and copies are removed with it; its backups stay. Before removing a cluster volume "
    "that has data, it asks for confirmation at a shell prompt and warns in a script.",
)
@cluster_option
@click.option("--node", default="", metavar="NODE", help="Node that has the `local` volume; asks for confirmation")
@click.option("-f", "--force", is_flag=True, help="Do not prompt, and do not fail if a volume does not exist")
@yes_option
@click.argument("names", metavar="VOLUME...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, cluster: bool, node: str, force: bool, yes: bool, names: Sequence[str]) -> None:
    if cluster and node:
        raise click.UsageError("--cluster and --node cannot be combined")
    failures = []
    for name in names:
        try:
            if node:
                _remove_on_node(settings, name, node=node, force=force, yes=yes or force)
            else:
                _remove_one(settings, name, only_cluster=cluster, force=force, yes=yes or force)
        except SwarmError as error:
            failures.append(error)
    echo_each_failure(failures)


@click.command(
    cls=Command, help="Remove unused anonymous volumes. Volumes that hold a service's data are never removed."
)
@click.option("-a", "--all", "with_named", is_flag=True, help="Remove all unused volumes, not just anonymous ones")
@force_or_yes_option
@click.option(
    "--filter", "filters", multiple=True, metavar="label=NAME[=VALUE]", help="Only remove volumes with this label"
)
@pass_settings
def prune(settings: Settings, with_named: bool, yes: bool, filters: Sequence[str]) -> None:
    criteria = parse_filters(filters, VOLUME_FILTERS)
    criteria = criteria.with_value("all", "true") if with_named else criteria
    unused = unused_volumes(settings, criteria)
    if not unused:
        hint = "" if criteria.flag("all") else ": named volumes are removed only with -a"
        click.echo(f"Nothing to remove{hint}.")
        return
    confirm(f"This will permanently remove: {', '.join(unused)}.", yes=yes, in_script=InScript.READ_ANSWER)
    _, failures = remove_volumes(settings, unused)
    echo_each_failure(failures)


def _remove_one(settings: Settings, name: str, *, only_cluster: bool, force: bool, yes: bool) -> None:
    """Remove a volume. The confirmation prompt runs outside the event loop, so that Ctrl-C can interrupt it."""
    try:
        if notice := run(VolumeLookup(settings, only_cluster=only_cluster).remove(name, has_warned=False)):
            confirm(f"Warning: {escape_message(notice)}", yes=yes, in_script=InScript.PROCEED)
            run(VolumeLookup(settings, only_cluster=True).remove(name, has_warned=True))
    except NotFound as error:
        if not force:
            raise
        if not reaches_node(settings):  # a node may still have a local volume of this name
            echo_warnings([error.message])
    click.echo(name)
    if not only_cluster and reaches_node(settings):
        echo_warnings(_lost_volume_warnings(settings, name))


def _remove_on_node(settings: Settings, name: str, *, node: str, force: bool, yes: bool) -> None:
    try:
        run_with(connect(settings), partial(remove_node_volume, name=name, node=node, dry_run=True))
    except NotFound as error:
        if not force:
            raise
        echo_warnings([error.message])
        return

    confirm(f"This permanently deletes the data of volume {name} on node {node}.", yes=yes)
    note = run_with(connect(settings), partial(remove_node_volume, name=name, node=node))
    click.echo(name)
    echo_warnings(filter(None, [note]))


def _lost_volume_warnings(settings: Settings, name: str) -> list[str]:
    volumes = RequiredVolumes(settings.paths)
    try:
        service = volumes.affected_service(name)
    except PermissionError:
        # Only root can look into the data root, but this volume is known to have been removed on request.
        required = volumes.read(node_file_reader(settings.paths)).get(name)
        service = "" if required is None or required.is_inherited else required.service
    if not service:
        return []
    return [
        f"volume {name} had data of service {service}, whose next task will wait for it. `pyswarm why {service}` then "
        f"lists the ways to get the data back. To start empty, run `pyswarm volume create {name}`."
    ]


def unused_volumes(settings: Settings, filters: Filters) -> list[str]:
    """Return the names of the volumes to prune, and print why other unused volumes are kept."""
    require_local_node(settings)
    service_data = read_kept_volumes_for_pruning(settings.paths, node_file_reader(settings.paths))

    async def select() -> VolumeSelection:
        async with connect_runtime(settings) as runtime:
            volumes = await runtime.volume_details()
        return select_volumes(volumes, filters, service_data=service_data, now=SYSTEM_CLOCK.now())

    selection = run(select())
    for name, reason in selection.spared.items():
        click.echo(f"{name} is kept: {reason}.", err=True)
    return selection.removed


def remove_volumes(settings: Settings, names: Sequence[str]) -> tuple[int, list[SwarmError]]:
    """Remove the volumes and print their names; return the bytes reclaimed and the failures."""

    async def remove_all() -> tuple[int, list[SwarmError]]:
        async with connect_runtime(settings) as runtime:
            sizes, removed = (await runtime.disk_usage()).volumes, []

            async def remove_one(name: str) -> None:
                await runtime.remove_volume(name)
                removed.append(name)
                click.echo(name)

            failures = await collect_failures(names, remove_one)
        freed = sum(sizes.get(name, 0) for name in removed)
        await report_event(settings, prune_event("volume", freed))
        return freed, failures

    click.echo("Deleted Volumes:")
    return run(remove_all())
