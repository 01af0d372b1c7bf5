"""Rows for `service stats`, `node stats` and `top` (pure). An unknown value is shown as `--`, never as zero."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from pyswarm.cli.view.table import SHORT_ID, Column, Row, column
from pyswarm.common.rules.storage.layer_usage import describe_layer
from pyswarm.common.values.human import size
from pyswarm.common.values.units import format_bytes
from pyswarm.proto.v1 import usage_pb2 as pb
from pyswarm.proto.v1.types_pb2 import LayerUsage

UNKNOWN: Final = "--"
NOTES_MAX: Final = 5

_PRESSURE_COLUMN: Final = column("WAITING CPU/MEM/IO", "Pressure")
_USAGE_COLUMNS: Final = (
    column("CPU", "CPU"),
    column("OF LIMIT", "CPUPerc"),
    column("MEMORY", "MemUsage"),
    column("OF LIMIT", "MemPerc"),
    column("NET RX/TX", "NetIO"),
    _PRESSURE_COLUMN,
)
SERVICE_COLUMNS: Final[Sequence[Column]] = (column("NAME", "Name"), column("TASKS", "Tasks"), *_USAGE_COLUMNS)
TASK_COLUMNS: Final = (column("NAME", "Name"), column("NODE", "Node"), *_USAGE_COLUMNS)
NODE_COLUMNS: Final = (
    column("HOSTNAME", "Hostname"),
    column("TASKS", "Tasks"),
    column("CPU", "CPU"),
    column("RESERVED", "CPUReserved"),
    column("TOTAL", "CPUTotal"),
    column("MEMORY", "MemUsage"),
    column("RESERVED", "MemReserved"),
    column("TOTAL", "MemTotal"),
    column("DISK", "Disk"),
    _PRESSURE_COLUMN,
)
DAEMON_COLUMNS: Final = (
    column("HOSTNAME", "Hostname"),
    column("DAEMON", "Name"),
    column("PID", "PID"),
    column("MEMORY", "MemUsage"),
    column("OPEN FILES", "OpenFiles"),
    column("LIMIT", "OpenFilesLimit"),
)

_REASONS: Final = {
    pb.MISSING_REASON_PENDING: "the first sample from {node} is due",
    pb.MISSING_REASON_NODE_DOWN: "{node} is down",
    pb.MISSING_REASON_DOCKER_ENGINE: "{node} uses Docker Engine; run `docker stats` there",
    pb.MISSING_REASON_STALE: "{node} is not reporting usage; see its worker's log",
}


def service_rows(response: pb.GetUsageResponse) -> list[Row]:
    return [
        {
            "ID": service.service_id[:SHORT_ID],
            "Name": service.name,
            "Stack": service.stack,
            "Tasks": f"{service.sampled_tasks}/{service.running_tasks}",
            **_usage_fields(service.usage if service.HasField("usage") else None),
        }
        for service in response.services
    ]


def task_rows(response: pb.GetUsageResponse) -> list[Row]:
    return [
        {
            "ID": task.task_id[:SHORT_ID],
            "Name": task.name,
            "Service": task.service_name,
            "Node": task.hostname or task.node_id,
            **_usage_fields(task.usage if task.HasField("usage") else None),
        }
        for task in response.tasks
    ]


def layer_fields(layer: LayerUsage) -> Row:
    """Only a container with a limit has these fields, so that other output stays as it was."""
    fields = {"Layer": describe_layer(layer), "LayerBytes": layer.used_bytes, "LayerLimitBytes": layer.limit_bytes}
    return fields if layer.limit_bytes else {}


def with_layer_column(rows: Sequence[Row], columns: Sequence[Column]) -> tuple[Sequence[Row], Sequence[Column]]:
    """Add the column of writable layers if any row has one."""
    if not any("Layer" in row for row in rows):
        return rows, columns
    unlimited = {"Layer": UNKNOWN, "LayerBytes": None, "LayerLimitBytes": None}
    return [{**unlimited, **row} for row in rows], (*columns, column("LAYER / LIMIT", "Layer"))


def node_rows(response: pb.GetUsageResponse) -> list[Row]:
    return [_node_row(node) for node in response.nodes]


def daemon_rows(response: pb.GetUsageResponse) -> list[Row]:
    return [
        {
            "Hostname": node.hostname,
            "Name": daemon.name,
            "PID": daemon.pid,
            "MemUsage": format_bytes(daemon.memory_bytes),
            "MemBytes": daemon.memory_bytes,
            "OpenFiles": daemon.open_files,
            "OpenFilesLimit": daemon.open_files_limit,
        }
        for node in response.nodes
        for daemon in node.usage.daemons
    ]


def daemon_notes(response: pb.GetUsageResponse) -> list[str]:
    names = [node.hostname for node in response.nodes if node.HasField("usage") and not node.usage.daemons]
    reason = "pyswarmd does not answer there"
    return [f"No figures for the daemons of {', '.join(names[:NOTES_MAX])}: {reason}."] if names else []


def notes(response: pb.GetUsageResponse) -> list[str]:
    """Return what the table cannot show: why values are missing, and OOM kills."""
    lines = list(_all_notes(response))
    return lines if len(lines) <= NOTES_MAX else [*lines[:NOTES_MAX], "Further notes are left out."]


def _all_notes(response: pb.GetUsageResponse) -> Iterator[str]:
    for missing in response.missing:
        tasks = "1 task has" if missing.tasks == 1 else f"{missing.tasks} tasks have"
        yield f"{tasks} no recent sample: {_explain(missing.reason, missing.hostname or missing.node_id)}."
    for node in response.nodes:
        if not node.HasField("usage"):
            yield f"No recent sample: {_explain(node.missing_reason, node.hostname or node.node_id)}."
    entries: Iterable[pb.ServiceUsage | pb.TaskUsage] = (*response.services, *response.tasks)
    for entry in entries:
        if kills := entry.usage.oom_kills:
            processes = "1 process was" if kills == 1 else f"{kills} processes were"
            yield f"{entry.name}: {processes} killed for lack of memory."


def _explain(reason: pb.MissingReason.ValueType, node: str) -> str:
    return _REASONS.get(reason, "{node} has sent none").format(node=node)


def _usage_fields(usage: pb.ResourceUsage | None) -> Row:
    """Return the text of each column, and the raw numbers for scripts, which are None if unknown."""
    if usage is None:
        numbers = ("CPUCores", "MemBytes", "NetRxBytesPerSecond", "NetTxBytesPerSecond", "OOMKills")
        return {col.key: UNKNOWN for col in _USAGE_COLUMNS} | dict.fromkeys(numbers)
    has_network = usage.HasField("network")
    received, sent = round(usage.network.received_bytes_per_second), round(usage.network.sent_bytes_per_second)
    return {
        "CPU": f"{usage.cpu_cores:.2f}",
        "CPUPerc": _percent(usage.cpu_cores, usage.cpu_limit_cores),
        "MemUsage": format_bytes(usage.memory_bytes),
        "MemPerc": _percent(usage.memory_bytes, usage.memory_limit_bytes),
        "NetIO": f"{size(received)}/s / {size(sent)}/s" if has_network else UNKNOWN,
        "Pressure": _pressure(usage),
        "CPUCores": round(usage.cpu_cores, 4),
        "MemBytes": usage.memory_bytes,
        "NetRxBytesPerSecond": received if has_network else None,
        "NetTxBytesPerSecond": sent if has_network else None,
        "OOMKills": usage.oom_kills,
        **layer_fields(usage.layer),
    }


def _node_row(node: pb.NodeUsage) -> Row:
    usage, disk = node.usage, node.usage.disk
    is_known, has_disk = node.HasField("usage"), disk.total_bytes > 0
    return {
        "ID": node.node_id,
        "Hostname": node.hostname,
        "Tasks": node.running_tasks,
        "CPU": f"{usage.cpu_cores:.2f}" if is_known else UNKNOWN,
        "CPUReserved": f"{node.cpu_reserved_cores:.2f}",
        "CPUTotal": f"{node.cpu_total_cores:g}",
        "MemUsage": format_bytes(usage.memory_bytes) if is_known else UNKNOWN,
        "MemReserved": format_bytes(node.memory_reserved_bytes),
        "MemTotal": format_bytes(node.memory_total_bytes),
        "Disk": f"{_percent(disk.used_bytes, disk.total_bytes)} of {size(disk.total_bytes)}" if has_disk else UNKNOWN,
        "Pressure": _pressure(usage),
        "CPUCores": round(usage.cpu_cores, 4) if is_known else None,
        "MemBytes": usage.memory_bytes if is_known else None,
        "DiskUsedBytes": disk.used_bytes if has_disk else None,
        "DiskTotalBytes": disk.total_bytes if has_disk else None,
    }


def _percent(used: float, limit: float) -> str:
    return f"{used / limit:.0%}" if limit else UNKNOWN


def _pressure(usage: pb.ResourceUsage | pb.MachineUsage) -> str:
    pressure = usage.pressure
    return f"{pressure.cpu:.0%} / {pressure.memory:.0%} / {pressure.io:.0%}" if usage.HasField("pressure") else UNKNOWN
