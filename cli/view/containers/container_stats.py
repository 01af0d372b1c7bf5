"""Rows for `container stats` (usage between two samples) and `container top`."""

import time
from collections.abc import Mapping, Sequence

from pyswarm.cli.view.table import Row, column
from pyswarm.cli.view.usage import layer_fields
from pyswarm.common.values.human import size
from pyswarm.common.values.units import format_bytes
from pyswarm.proto.v1 import runtime_pb2 as pb

STATS_COLUMNS = (
    column("CONTAINER ID", "ID"),
    column("NAME", "Name"),
    column("CPU %", "CPUPerc"),
    column("MEM USAGE / LIMIT", "MemUsage"),
    column("MEM %", "MemPerc"),
    column("NET I/O", "NetIO"),
    column("BLOCK I/O", "BlockIO"),
    column("PIDS", "PIDs"),
)
PRESSURE_COLUMNS = (
    column("CPU PSI", "CPUPressure"),
    column("MEM PSI", "MemPressure"),
    column("IO PSI", "IOPressure"),
)
TOP_COLUMNS = (
    column("UID", "UID"),
    column("PID", "PID"),
    column("PPID", "PPID"),
    column("C", "C"),
    column("STIME", "STime"),
    column("TTY", "TTY"),
    column("TIME", "Time"),
    column("CMD", "Command"),
)
_DAY = 86400.0


def stats_rows(
    before: Sequence[pb.ContainerStats],
    after: Sequence[pb.ContainerStats],
    names: Mapping[str, str],
    *,
    no_trunc: bool = False,
) -> list[Row]:
    """Return a row for each container in `after`, with 0% CPU if it is not in `before`. `names` is keyed by id."""
    earlier = {stats.id: stats for stats in before}
    return [_stats_row(earlier.get(stats.id), stats, names.get(stats.id, stats.id), no_trunc) for stats in after]


def cpu_percent(before: pb.ContainerStats | None, after: pb.ContainerStats) -> float:
    """Return the CPU usage as a percentage of one CPU: 250 for two and a half CPUs."""
    if before is None or after.read_at <= before.read_at or after.cpu_ns < before.cpu_ns:
        return 0.0
    return 100.0 * (after.cpu_ns - before.cpu_ns) / 1e9 / (after.read_at - before.read_at)


def _stats_row(before: pb.ContainerStats | None, after: pb.ContainerStats, name: str, no_trunc: bool) -> Row:
    memory = 100.0 * after.memory_bytes / after.memory_limit_bytes if after.memory_limit_bytes else 0.0
    return {
        "ID": after.id if no_trunc else after.id[:12],
        "Container": after.id,
        "Name": name,
        "CPUPerc": f"{cpu_percent(before, after):.2f}%",
        "MemUsage": f"{format_bytes(after.memory_bytes)} / {format_bytes(after.memory_limit_bytes)}",
        "MemPerc": f"{memory:.2f}%",
        "NetIO": f"{size(after.net_received_bytes)} / {size(after.net_sent_bytes)}",
        "BlockIO": f"{size(after.block_read_bytes)} / {size(after.block_written_bytes)}",
        "PIDs": after.pids,
        "CPUPressure": _pressure(after, "cpu_pressure"),
        "MemPressure": _pressure(after, "memory_pressure"),
        "IOPressure": _pressure(after, "io_pressure"),
        **layer_fields(after.layer),
    }


def _pressure(stats: pb.ContainerStats, field: str) -> str:
    """Return the share of the last ten seconds in which some and all processes stalled; `--` if not reported."""
    if not stats.HasField(field):  # type: ignore[arg-type]
        return "--"
    pressure: pb.Pressure = getattr(stats, field)
    return f"{pressure.some_avg10:.2f}% / {pressure.full_avg10:.2f}%"


def top_rows(processes: Sequence[pb.ProcessRow], names: Mapping[int, str], *, now: float) -> list[Row]:
    """Return the rows of `ps -ef`. `names` maps this machine's user ids to names."""
    return [
        {
            "UID": names.get(row.uid, str(row.uid)),
            "PID": row.pid,
            "PPID": row.parent_pid,
            "C": int(100 * row.cpu_seconds / max(1.0, now - row.started_at)),
            "STime": time.strftime("%H:%M" if now - row.started_at < _DAY else "%b%d", time.localtime(row.started_at)),
            "TTY": row.terminal,
            "Time": _clock_time(int(row.cpu_seconds)),
            "Command": row.command,
        }
        for row in processes
    ]


def _clock_time(seconds: int) -> str:
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
