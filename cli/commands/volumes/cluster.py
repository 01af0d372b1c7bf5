"""The commands that are only for cluster volumes: `volume snapshot` and `failover`."""

import click

from pyswarm.cli.client.storage.volume_lookup import no_such_cluster_volume
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import confirm, yes_option
from pyswarm.cli.commands.volumes.operations import call, operation_wait_options, run_operation
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.cluster_volumes import (
    failover_notice,
)


@click.command(
    cls=Command,
    help=(
        "Take a snapshot of a cluster volume. Its tasks are frozen for a moment, and the cluster volumes that they "
        "also mount get a snapshot of the same moment."
    ),
)
@operation_wait_options
@click.argument("name", metavar="VOLUME")
@click.argument("label", metavar="[LABEL]", default="")
@pass_settings
def snapshot(settings: Settings, detach: bool, name: str, label: str) -> None:
    run_operation(settings, lambda client: client.snapshot(name, label=label), detach=detach)


@click.command(
    cls=Command,
    help=(
        "Switch a cluster volume to its standby after a node failure. The writes that the standby lacks are lost, "
        "and the old node must be off. The command states the loss and asks first."
    ),
)
@yes_option
@operation_wait_options
@click.argument("name", metavar="VOLUME")
@pass_settings
def failover(settings: Settings, yes: bool, detach: bool, name: str) -> None:
    reports = call(settings, lambda client: client.reports(name))
    report = next((item for item in reports if item.volume.name == name and item.volume.cluster), None)
    if report is None or report.cluster_info is None:
        raise no_such_cluster_volume(name)
    confirm(failover_notice(report.cluster_info, is_node_lost=report.is_node_lost), yes=yes)
    run_operation(settings, lambda client: client.failover(name), detach=detach)
