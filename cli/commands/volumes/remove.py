"""`pyswarm volume rm` and `prune`."""

from collections.abc import Sequence
from functools import partial

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.local_only import reaches_node
from pyswarm.cli.client.run import run, run_with
from pyswarm.cli.client.storage.stack_volumes import remove_node_volume
from pyswarm.cli.client.storage.volume_lookup import VolumeLookup
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import InScript, confirm, force_or_yes_option, yes_option
from pyswarm.cli.commands.shared import (
    echo_each_failure,
    echo_warnings,
    parse_filters,
)
from pyswarm.cli.commands.volumes.volume import cluster_option
from pyswarm.cli.library.volumes.removal import (
    find_unused_volumes,
    lost_volume_warnings,
    remove_volumes,
)
from pyswarm.cli.settings import Settings
from pyswarm.common.docker_api.prune import VOLUME_FILTERS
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
    unused = run(find_unused_volumes(settings, criteria))
    if not unused:
        hint = "" if criteria.flag("all") else ": named volumes are removed only with -a"
        click.echo(f"Nothing to remove{hint}.")
        return
    confirm(f"This will permanently remove: {', '.join(unused)}.", yes=yes, in_script=InScript.READ_ANSWER)
    click.echo("Deleted Volumes:")
    echo_each_failure(run(remove_volumes(settings, unused, click.echo)).failures)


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
        echo_warnings(lost_volume_warnings(settings, name))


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
