"""`volume ls --nodes`, `--cluster` and `--pools`, and `system df --nodes`: the cluster's storage, through any manager.

`--nodes` first prints the rows of the nodes that answered. If any node did not, it then names that node and fails.
Nodes that use Docker Engine never answer, so they are skipped with a warning unless a filter names them.
"""

from collections.abc import Sequence
from typing import Final

from pyswarm.cli.client.run import run
from pyswarm.cli.client.storage.volumes import VolumesClient
from pyswarm.cli.commands.shared import echo_each_failure, echo_list, echo_warnings, parse_filters
from pyswarm.cli.commands.volumes.operations import call
from pyswarm.cli.library.volumes.node_storage import (
    NodeResults,
    managed_volumes,
    query_storage,
)
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.node_storage import (
    NODE_TOTALS_COLUMNS,
    NODE_VOLUME_COLUMNS,
    TYPES,
    node_totals_rows,
    node_volume_rows,
    with_managed_volumes,
)
from pyswarm.cli.view.table import render_list
from pyswarm.cli.view.volumes.backup_problems import cluster_volume_problems
from pyswarm.cli.view.volumes.cluster_volumes import (
    CLUSTER_VOLUME_COLUMNS,
    POOL_COLUMNS,
    cluster_volume_rows,
    pool_rows,
    pool_warnings,
)
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport
from pyswarm.cli.view.volumes.retained_copies import copy_totals, old_copy_warnings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.volume_json import FILTERS
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.objects import Node
from pyswarm.proto.v1.volumes_pb2 import PoolStatus

_MAX_CAUSES: Final = 10


def list_volumes_of_nodes(settings: Settings, filter_texts: Sequence[str], *, format_: str, quiet: bool) -> None:
    filters = parse_filters(filter_texts, (*FILTERS, "node", "service"))
    # Reject a bad filter or template before all nodes measure their volumes.
    filters.flag("dangling")
    render_list([], NODE_VOLUME_COLUMNS, format_=format_)
    only_names = quiet and format_ in ("", "table")
    results = run(query_storage(settings, filters, volume_sizes=not only_names))
    rows = node_volume_rows(results.reports, filters)
    reports, node_names = run(managed_volumes(settings))
    if filters.values("node"):
        selected = {node.id for node, _ in (*results.reports, *results.failures)}
        reports = [report for report in reports if report.volume.node_id in selected]
    rows = with_managed_volumes(rows, reports, node_names, filters, now=SYSTEM_CLOCK.now())
    echo_list(rows, NODE_VOLUME_COLUMNS, format_=format_, quiet=quiet, id_key="Name")
    if not (quiet or format_):
        row_keys = {(row["Name"], row["NodeID"]) for row in rows}
        reports = [report for report in reports if (report.volume.name, report.volume.node_id) in row_keys]
        echo_warnings(old_copy_warnings(reports, now=SYSTEM_CLOCK.now()))
    fail_if_incomplete(results)


def show_disk_usage_of_nodes(settings: Settings, filter_texts: Sequence[str], *, format_: str) -> None:
    filters = parse_filters(filter_texts, ("node", "type"), choices={"type": TYPES})
    render_list([], NODE_TOTALS_COLUMNS, format_=format_)
    results = run(query_storage(settings, filters, totals=True))
    reports, _ = run(managed_volumes(settings))
    rows = node_totals_rows(results.reports, filters, copy_totals(reports))
    echo_list(rows, NODE_TOTALS_COLUMNS, format_=format_, quiet=False)
    fail_if_incomplete(results)


def fail_if_incomplete(results: NodeResults) -> None:
    remedy = "`pyswarm node ls` shows their status and version. `--filter node=NODE` selects nodes."
    fail_for_nodes(results.failures, answered=len(results.reports), remedy=remedy)


def fail_for_nodes(failures: Sequence[tuple[Node, SwarmError]], *, answered: int, remedy: str) -> None:
    """Print the first few causes, then raise an error that names every node without an answer."""
    if not failures:
        return
    causes = [
        SwarmError(f"cannot query {node_name(node)}: {error.message}", remedy=error.remedy)
        for node, error in failures[:_MAX_CAUSES]
    ]
    failed, total = len(failures), len(failures) + answered
    names = ", ".join(node_name(node) for node, _ in failures)
    summary = Unavailable(f"the list is incomplete: it lacks {failed} of {total} nodes ({names})", remedy=remedy)
    echo_each_failure([*causes, summary])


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
