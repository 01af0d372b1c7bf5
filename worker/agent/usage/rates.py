"""Turn successive readings of counters into rates and their 30-second means (pure)."""

from collections.abc import Sequence
from typing import NamedTuple

from pyswarm.common.usage_rows import MEAN_SECONDS, TaskRow
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.v1 import runtime_pb2, usage_pb2


class Reading(NamedTuple):
    """The counters of a container or of the machine at the monotonic time `at`."""

    at: float
    cpu_seconds: float
    memory_bytes: int
    stalled_seconds: tuple[float, ...] = ()
    """How long some process has waited for CPU, memory and I/O; empty if the kernel does not report it."""
    network_bytes: tuple[int, ...] = ()
    """The bytes received and sent; empty if the container has no network namespace of its own."""


def container_reading(container: runtime_pb2.Container, stats: runtime_pb2.ContainerStats, *, at: float) -> Reading:
    has_pressure = (
        stats.HasField("cpu_pressure") and stats.HasField("memory_pressure") and stats.HasField("io_pressure")
    )
    pressures = (stats.cpu_pressure, stats.memory_pressure, stats.io_pressure) if has_pressure else ()
    # On the host's network the runtime returns the whole machine's traffic.
    is_on_host_network = container.config.network_namespace == HOST
    return Reading(
        at=at,
        cpu_seconds=stats.cpu_ns / 1e9,
        memory_bytes=stats.memory_bytes,
        stalled_seconds=tuple([pressure.some_total_us / 1e6 for pressure in pressures]),
        network_bytes=() if is_on_host_network else (stats.net_received_bytes, stats.net_sent_bytes),
    )


def extend_window(window: Sequence[Reading], reading: Reading) -> tuple[Reading, ...]:
    """Return the readings of about the last `MEAN_SECONDS`, ending with the new one. Rates need two of them.

    If a counter has decreased, as when an interface is removed, the window starts again.
    """
    if not window or not _follows(window[-1], reading):
        return (reading,)
    start = min(range(len(window)), key=lambda index: abs(reading.at - window[index].at - MEAN_SECONDS))
    return (*window[start:], reading)


def _follows(before: Reading, after: Reading) -> bool:
    earlier, later = ((r.cpu_seconds, *r.stalled_seconds, *r.network_bytes) for r in (before, after))
    if after.at <= before.at or len(earlier) != len(later):
        return False
    return all(old <= new for old, new in zip(earlier, later, strict=True))


def task_row(window: Sequence[Reading], container: runtime_pb2.Container, *, oom_kills: int) -> TaskRow:
    first, before, last = window[0], window[-2], window[-1]
    received, sent = _rates(before.network_bytes, last.network_bytes, last.at - before.at) or (0.0, 0.0)
    cpu_pressure, memory_pressure, io_pressure = _pressures(before, last) or (0.0, 0.0, 0.0)
    return TaskRow(
        cpu_cores=cpu_cores(before, last),
        memory_bytes=last.memory_bytes,
        has_network=bool(last.network_bytes),
        received_bytes_per_second=received,
        sent_bytes_per_second=sent,
        has_pressure=bool(last.stalled_seconds),
        cpu_pressure=cpu_pressure,
        memory_pressure=memory_pressure,
        io_pressure=io_pressure,
        oom_kills=oom_kills,
        cpu_limit_cores=container.limits.nano_cpus / 1e9,
        memory_limit_bytes=container.limits.memory_bytes,
        mean_cpu_cores=cpu_cores(first, last),
        mean_memory_bytes=sum(reading.memory_bytes for reading in window[1:]) / (len(window) - 1),
        mean_cpu_pressure=_pressures(first, last)[0] if last.stalled_seconds else 0.0,
    )


def combine_rows(first: TaskRow, second: TaskRow) -> TaskRow:
    """Return the row for two containers of one task.

    They share a network namespace, so its traffic counts once. The task has a limit only if each container has one, and
    its pressure is the maximum of theirs.
    """
    highest = TaskRow(*map(max, first, second))
    return highest._replace(
        cpu_cores=first.cpu_cores + second.cpu_cores,
        memory_bytes=first.memory_bytes + second.memory_bytes,
        oom_kills=first.oom_kills + second.oom_kills,
        cpu_limit_cores=_total_limit(first.cpu_limit_cores, second.cpu_limit_cores),
        memory_limit_bytes=_total_limit(first.memory_limit_bytes, second.memory_limit_bytes),
        mean_cpu_cores=first.mean_cpu_cores + second.mean_cpu_cores,
        mean_memory_bytes=first.mean_memory_bytes + second.mean_memory_bytes,
    )


def _total_limit(first: float, second: float) -> float:
    return first + second if first and second else 0.0


def machine_usage(
    window: Sequence[Reading], disk: usage_pb2.DiskSpace | None, daemons: Sequence[usage_pb2.DaemonUsage] = ()
) -> usage_pb2.MachineUsage:
    before, last = window[-2], window[-1]
    usage = usage_pb2.MachineUsage(
        cpu_cores=cpu_cores(before, last), memory_bytes=last.memory_bytes, disk=disk, daemons=daemons
    )
    if pressures := _pressures(before, last):
        usage.pressure.cpu, usage.pressure.memory, usage.pressure.io = pressures
    return usage


def cpu_cores(before: Reading, after: Reading) -> float:
    return (after.cpu_seconds - before.cpu_seconds) / (after.at - before.at)


def _pressures(before: Reading, after: Reading) -> list[float]:
    return [min(1.0, rate) for rate in _rates(before.stalled_seconds, after.stalled_seconds, after.at - before.at)]


def _rates(before: Sequence[float], after: Sequence[float], seconds: float) -> list[float]:
    return [(new - old) / seconds for old, new in zip(before, after, strict=True)]
