"""`pyswarm volume …`: the group, and `ls` and `inspect`.

The other commands are imported when they are used.
"""

from collections.abc import Sequence

import click

from pyswarm.cli.client.run import run_query
from pyswarm.cli.client.storage.volume_lookup import VolumeLookup, list_volume_rows
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_each_failure,
    echo_list,
    echo_objects,
    echo_warnings,
    filter_option,
    format_option,
    parse_filters,
    quiet_option,
    run_for_each,
)
from pyswarm.cli.lazy_group import Heading, Lazy
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.local_volumes import VOLUME_COLUMNS
from pyswarm.common.docker_api.volume_json import FILTERS

_LAZY = {
    "create": Lazy(".volumes.create:create", "Create a volume."),
    "snapshot": Lazy(".volumes.cluster:snapshot", "Take a snapshot of a cluster volume."),
    "failover": Lazy(".volumes.cluster:failover", "Switch a cluster volume to its standby after a node failure."),
    "backup": Lazy(".volumes.backup:backup", "Back up a volume on any node."),
    "verify": Lazy(".volumes.backup:verify", "Check a volume's backups and standby."),
    "update": Lazy(".volumes.backup:update", "Set a volume's backup schedule, or a cluster volume's options."),
    "forget": Lazy(".volumes.backup:forget", "Remove the managers' record of a `local` volume."),
    "history": Lazy(".volumes.history:history", "List a volume's snapshots, backups and saved copies."),
    "discard": Lazy(".volumes.history:discard", "Delete a snapshot or a saved copy."),
    "restore": Lazy(".volumes.restore:restore", "Restore a volume from a backup, snapshot or saved copy."),
    "restore-file": Lazy(".volumes.target_contents:restore_file", "Copy one file from a backup to this machine."),
    "protect": Lazy(".volumes.target_contents:protect", "Protect a backup from expiry."),
    "unprotect": Lazy(".volumes.target_contents:unprotect", "Let a protected backup expire again."),
    "move": Lazy(".volumes.move:move", "Move a volume and its tasks to another node."),
    "cancel": Lazy(".volumes.move:cancel", "Cancel the operation in progress on a volume."),
    "target": Lazy(".volumes.target:target", "Manage backup targets: the places that store backups."),
    "kept": Lazy(".volumes.kept:kept", "Manage the files that deploys have replaced or tasks have left."),
    "rm": Lazy(".volumes.remove:remove", "Remove one or more volumes and their data."),
    "prune": Lazy(".volumes.remove:prune", "Remove unused anonymous volumes."),
}
_HEADINGS = (
    Heading("Volumes", "ls inspect create update rm prune"),
    Heading("Back up", "target backup history verify protect unprotect forget"),
    Heading("Restore", "restore restore-file kept"),
    Heading("Snapshots, moves and failover", "snapshot discard move failover cancel"),
)


cluster_option = click.option(
    "--cluster", is_flag=True, help="Select the cluster volume, even if this node has a volume of the same name"
)


volume = CommandGroup(
    "volume",
    lazy=_LAZY,
    headings=_HEADINGS,
    help="Manage volumes, their backups and their moves. `create`, `inspect`, `ls` and `rm` act on this node's "
    "volumes and on cluster volumes, `prune` only on this node's, and the other commands on those of any node.",
)


@volume.command("ls", help="List volumes.")
@click.option("--cluster", is_flag=True, help="List only cluster volumes, with their status, standby and backup")
@click.option(
    "--nodes", "all_nodes", is_flag=True, help="List the volumes of every node of the cluster, with size and services"
)
@click.option("--pools", is_flag=True, help="List the nodes' pools for cluster volumes, with their free space")
@filter_option
@format_option
@quiet_option
@pass_settings
def list_volumes(
    settings: Settings, cluster: bool, all_nodes: bool, pools: bool, filters: Sequence[str], format_: str, quiet: bool
) -> None:
    if pools or all_nodes or cluster:
        from pyswarm.cli.commands.volumes.cluster_lists import list_cluster_volumes, list_pools, list_volumes_of_nodes

        echo = list_pools if pools else list_volumes_of_nodes if all_nodes else list_cluster_volumes
        echo(settings, filters, format_=format_, quiet=quiet)
    else:
        rows, warnings = run_query(list_volume_rows(settings, parse_filters(filters, FILTERS)))
        echo_list(rows, VOLUME_COLUMNS, format_=format_, quiet=quiet, id_key="Name")
        echo_warnings(warnings)


@volume.command(help="Display detailed information on one or more volumes.")
@cluster_option
@click.option("-f", "--format", "format_", default="", metavar="TEMPLATE", help="Format output using a Go template")
@click.argument("names", metavar="VOLUME...", nargs=-1, required=True)
@pass_settings
def inspect(settings: Settings, cluster: bool, format_: str, names: Sequence[str]) -> None:
    objects, failures = run_query(run_for_each(names, VolumeLookup(settings, only_cluster=cluster).inspect))
    echo_objects(objects, format_)
    echo_each_failure(failures)
