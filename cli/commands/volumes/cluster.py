"""The commands that are only for cluster volumes: `volume snapshot`, `failover`, `ls --cluster` and `ls --pools`."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.volume_lookup import no_such_cluster_volume
from pyswarm.cli.client.volumes import VolumesClient
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.shared import echo_list, echo_warnings, parse_filters
from pyswarm.cli.commands.volumes.operations import call, confirm, detach_option, run_operation, yes_option
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.volumes.backup_problems import cluster_volume_problems
from pyswarm.cli.view.volumes.cluster_volumes import (
    CLUSTER_VOLUME_COLUMNS,
    POOL_COLUMNS,
    cluster_volume_rows,
    failover_notice,
    pool_rows,
    pool_warnings,
)
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport
from pyswarm.cli.view.volumes.retained_copies import old_copy_warnings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.volume_json import FILTERS
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.v1.volumes_pb2 import PoolStatus


@click.command(
    cls=Command,
    help=(
        "Take a snapshot of a cluster volume. Its tasks are frozen for a moment, and the cluster volumes that they "
        "also mount get a snapshot of the same moment."
    ),
)
@detach_option
@click.argument("name", metavar="VOLUME")
@click.argument("label", metavar="[LABEL]", default="")
@pass_settings
def snapshot(settings: Settings, detach: bool, name: str, label: str) -> None:
    run_operation(settings, lambda client: client.snapshot(name, label=label), detach=detach)


@click.command(
    cls=Command,
    help=(
        "Continue a cluster volume from its standby after its node has failed. The writes since the standby's last "
        "snapshot are lost, and the old node must be off. The command states the loss and asks first."
    ),
)
@yes_option
@detach_option
@click.argument("name", metavar="VOLUME")
@pass_settings
def failover(settings: Settings, yes: bool, detach: bool, name: str) -> None:
    reports = call(settings, lambda client: client.reports(name))
    report = next((item for item in reports if item.volume.name == name and item.volume.cluster), None)
    if report is None or report.cluster_info is None:
        raise no_such_cluster_volume(name)
    confirm(failover_notice(report.cluster_info, is_node_lost=report.is_node_lost), yes=yes)
    run_operation(settings, lambda client: client.failover(name), detach=detach)


def list_cluster_volumes(settings: Settings, filter_texts: Sequence[str], *, format_: str, quiet: bool) -> None:
    filters = parse_filters(filter_texts, (*FILTERS, "node", "service"))

    async def read(client: VolumesClient) -> tuple[list[VolumeReport], dict[str, str]]:
        node_ids = {(await client.control.node(name)).id for name in filters.values("node")}
        reports = [item for item in await client.reports() if not node_ids or item.volume.node_id in node_ids]
        nodes = await client.control.nodes() if any(report.operation for report in reports) else ()
        return reports, {node.id: node_name(node) for node in nodes}

    reports, node_names = call(settings, read)
    rows = cluster_volume_rows(reports, node_names, filters, now=SYSTEM_CLOCK.now())
    echo_list(rows, CLUSTER_VOLUME_COLUMNS, format_=format_, quiet=quiet, id_key="Name")
    if not (quiet or format_):
        names = {row["Name"] for row in rows}
        echo_warnings(f"{item.name}: {item.message}" for item in cluster_volume_problems(reports) if item.name in names)
        matching = (report for report in reports if report.volume.cluster and report.volume.name in names)
        echo_warnings(old_copy_warnings(matching, now=SYSTEM_CLOCK.now()))


def list_pools(settings: Settings, filter_texts: Sequence[str], *, format_: str, quiet: bool) -> None:
    filters = parse_filters(filter_texts, ("node",))

    async def read(client: VolumesClient) -> tuple[set[str], list[PoolStatus], list[VolumeReport]]:
        return {(await client.control.node(name)).id for name in filters.values("node")}, *await client.pools()

    node_ids, pools, reports = call(settings, read)
    rows = pool_rows([pool for pool in pools if not node_ids or pool.node_id in node_ids], reports)
    echo_list(rows, POOL_COLUMNS, format_=format_, quiet=quiet, id_key="Node")
    echo_warnings(pool_warnings(pools, [item for item in reports if not node_ids or item.volume.node_id in node_ids]))
