"""Rows for `volume ls --nodes`, `volume kept ls` and `system df --nodes` (pure)."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from pyswarm.cli.view.disk_usage import KIND_COLUMNS, totals_row
from pyswarm.cli.view.table import Column, Row, column
from pyswarm.cli.view.volumes.cluster_volumes import cluster_volume_rows
from pyswarm.cli.view.volumes.local_volumes import stored_volume, volume_row
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport, activity, backup_summary
from pyswarm.cli.view.volumes.retained_copies import RETAINED_COPIES
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.volume_json import filter_volumes
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.disk_totals import Totals
from pyswarm.common.rules.storage.kept_files import TOTALS_KIND, describe_paths
from pyswarm.common.values.human import ago, human_duration, iso_time, natural_key, size
from pyswarm.proto.model.objects import Node
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet

NODE_VOLUME_COLUMNS: Final = (
    column("VOLUME NAME", "Name"),
    column("DRIVER", "Driver"),
    column("STATUS", "Status"),
    column("NODE", "Node"),
    column("USED", "Size"),
    Column("BACKUP", lambda row: str(row["Backup"] or "-"), "Backup"),
    Column("SERVICES", lambda row: str(row["Services"] or "-"), "Services"),
)
KEPT_COLUMNS: Final = (
    column("ID", "ID"),
    column("SERVICE", "Service"),
    column("NODE", "Node"),
    column("REASON", "Reason"),
    column("KEPT", "Kept"),
    column("EXPIRES IN", "ExpiresIn"),
    column("TASK RAN", "Ran"),
    column("SIZE", "Size"),
    column("MOUNT", "Target"),
    column("FILES", "Files"),
)
NODE_TOTALS_COLUMNS: Final = (column("NODE", "Node"), *KIND_COLUMNS)
TYPES: Final = ("images", "containers", "volumes", "build-cache", "copies", "kept-files")
"""The values of the filter `type`."""

_TYPE_OF: Final = dict(
    zip(("Images", "Containers", "Local Volumes", "Build Cache", RETAINED_COPIES, TOTALS_KIND), TYPES, strict=True)
)


def node_volume_rows(reports: Iterable[tuple[Node, pb.NodeStorageReport]], filters: Filters) -> list[Row]:
    """Return the matching volumes, sorted by name, so that the copies on several nodes are adjacent."""
    rows = []
    for node, report in reports:
        matching = {volume.name for volume in filter_volumes((entry.volume for entry in report.volumes), filters)}
        rows += [
            _volume_row(node, entry)
            for entry in report.volumes
            if entry.volume.name in matching and filters.exact("service", *entry.services)
        ]
    return sorted(rows, key=_row_order)


def _volume_row(node: Node, entry: pb.NodeVolume) -> Row:
    size_bytes = entry.size_bytes if entry.HasField("size_bytes") else None
    status = "in use" if entry.volume.containers else "kept" if entry.services else "unused"
    return {
        **volume_row(stored_volume(entry.volume)),
        "Status": "lost" if entry.is_lost else status,
        "Node": node_name(node),
        "NodeID": node.id,
        "Size": "N/A" if size_bytes is None else size(size_bytes, 4),
        "SizeBytes": size_bytes,
        "Links": str(len(entry.volume.containers)),
        "Backup": "",
        "Services": ",".join(entry.services),
    }


def with_managed_volumes(
    rows: Sequence[Row], reports: Sequence[VolumeReport], node_names: Mapping[str, str], filters: Filters, *, now: float
) -> list[Row]:
    """Add what the managers know to the nodes' rows, and add rows for cluster volumes and those of lost nodes.

    `node_names` has all nodes of the cluster, by id.
    """
    merged = {(row["Name"], row["NodeID"]): row for row in rows}
    for report in (item for item in reports if item.volume.cluster is None):
        key = report.volume.name, report.volume.node_id
        row = merged.get(key) or (_lost_volume_row(report, node_names, filters) if report.is_data_lost else None)
        if row is not None:
            status = activity(report.operation, node_names) if report.operation else row["Status"]
            merged[key] = {**row, "Status": status, "Backup": backup_summary(report, now)}
    return sorted([*merged.values(), *cluster_volume_rows(reports, node_names, filters, now=now)], key=_row_order)


def _lost_volume_row(report: VolumeReport, node_names: Mapping[str, str], filters: Filters) -> Row | None:
    """Return the row of a lost volume. Its labels and users are unknown, so filters on them never match."""
    volume, node_id = runtime_pb2.Volume(name=report.volume.name), report.volume.node_id
    if filters.values("service") or filters.values("dangling") or not list(filter_volumes([volume], filters)):
        return None
    return {
        **volume_row(stored_volume(volume)),
        "Status": "lost" if not report.is_node_lost else "node down" if node_id in node_names else "node removed",
        "Node": node_names.get(node_id, report.node),
        "NodeID": node_id,
        "Size": "N/A",
        "SizeBytes": None,
        "Links": "N/A",
        "Backup": "",
        "Services": "",
    }


def _row_order(row: Row) -> tuple[object, ...]:
    return natural_key(row["Name"]), natural_key(row["Node"])


def kept_row(node: Node, kept: KeptFileSet, *, now: float) -> Row:
    return {
        "ID": kept.id,
        "Stack": kept.stack,
        "Service": kept.service,
        "TaskID": kept.task_id or kept.quiet_task_id,
        "Node": node_name(node),
        "Reason": kept.reason,
        "Kept": ago(kept.kept_at, now),
        "KeptAt": iso_time(kept.kept_at),
        "ExpiresIn": human_duration(max(kept.expires_at - now, 0)),
        "Ran": human_duration(kept.run_seconds) if kept.run_seconds else "-",
        "Size": size(kept.size_bytes),
        "SizeBytes": kept.size_bytes,
        "Target": kept.target,
        "Volume": kept.volume,
        "Files": describe_paths(kept),
        "Count": kept.count,
    }


def node_totals_rows(
    reports: Iterable[tuple[Node, pb.NodeStorageReport]], filters: Filters, copies: Mapping[str, Totals]
) -> list[Row]:
    """Return each node's disk usage. `copies` has the managers' totals of retained copies, by node id."""
    rows: list[Row] = []
    for node, report in reports:
        totals = [Totals(t.kind, t.objects, t.active, t.size_bytes, t.reclaimable_bytes) for t in report.totals]
        rows += [
            {
                "Node": node_name(node),
                "NodeID": node.id,
                **totals_row(total),
                "SizeBytes": total.size_bytes,
                "ReclaimableBytes": total.reclaimable_bytes,
            }
            for total in filter(None, (*totals, copies.get(node.id)))
            if filters.exact("type", _TYPE_OF.get(total.kind, ""))
        ]
    return rows
