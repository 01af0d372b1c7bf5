"""Rows for `volume ls --nodes` and `system df --nodes` (pure)."""

from collections.abc import Iterable
from typing import Final

from pyswarm.cli.view.disk_usage import KIND_COLUMNS, totals_row
from pyswarm.cli.view.table import Column, Row, column, natural
from pyswarm.cli.view.volumes import stored_volume, volume_row
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.volume_json import filter_volumes
from pyswarm.common.rules.disk_totals import Totals
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.human import size
from pyswarm.proto.model.objects import Node
from pyswarm.proto.v1 import node_storage_pb2 as pb

NODE_VOLUME_COLUMNS: Final = (
    column("VOLUME NAME", "Name"),
    column("DRIVER", "Driver"),
    column("STATUS", "Status"),
    column("NODE", "Node"),
    column("USED", "Size"),
    Column("SERVICES", lambda row: str(row["Services"] or "-"), "Services"),
)
NODE_TOTALS_COLUMNS: Final = (column("NODE", "Node"), *KIND_COLUMNS)
TYPES: Final = ("images", "containers", "volumes", "build-cache")
"""The values of the filter `type`."""

_TYPE_OF: Final = dict(zip(("Images", "Containers", "Local Volumes", "Build Cache"), TYPES, strict=True))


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
    return sorted(rows, key=lambda row: (natural(row["Name"]), natural(row["Node"])))


def _volume_row(node: Node, entry: pb.NodeVolume) -> Row:
    size_bytes = entry.size_bytes if entry.HasField("size_bytes") else None
    return {
        **volume_row(stored_volume(entry.volume)),
        "Status": "in use" if entry.volume.containers else "kept" if entry.services else "unused",
        "Node": node_name(node),
        "NodeID": node.id,
        "Size": "N/A" if size_bytes is None else size(size_bytes, 4),
        "SizeBytes": size_bytes,
        "Links": str(len(entry.volume.containers)),
        "Services": ",".join(entry.services),
    }


def node_totals_rows(reports: Iterable[tuple[Node, pb.NodeStorageReport]], filters: Filters) -> list[Row]:
    return [
        {
            "Node": node_name(node),
            "NodeID": node.id,
            **totals_row(Totals(each.kind, each.objects, each.active, each.size_bytes, each.reclaimable_bytes)),
            "SizeBytes": each.size_bytes,
            "ReclaimableBytes": each.reclaimable_bytes,
        }
        for node, report in reports
        for each in report.totals
        if filters.exact("type", _TYPE_OF.get(each.kind, ""))
    ]
