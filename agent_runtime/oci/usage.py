"""A container's resource usage in the format of runc's `events --stats`, from cgroup v1 or v2 files.

A file that this kernel does not have counts as 0.
"""

import errno
from pathlib import Path
from typing import Any

from pyswarm.agent_runtime.kernel.cgroups.counters import (
    CpuTimes,
    counter,
    counters,
    number,
    v1_cpu_times,
    v2_cpu_times,
)
from pyswarm.agent_runtime.kernel.syscalls import suppress_errno
from pyswarm.agent_runtime.oci.cgroup import ContainerCgroup


def usage(cgroup: ContainerCgroup) -> dict[str, Any]:
    layout = cgroup.cgroups.layout
    v2 = layout.unified / cgroup.path if layout.unified else None

    def directory(controller: str) -> Path | None:
        top = layout.v1.get(controller)
        return top / cgroup.path if top else v2

    return {
        "cpu": _cpu_v1(layout.v1["cpuacct"] / cgroup.path, directory("cpu")) if "cpuacct" in layout.v1 else _cpu_v2(v2),
        "memory": _memory_v1(layout.v1["memory"] / cgroup.path) if "memory" in layout.v1 else _memory_v2(v2),
        "pids": {
            "current": _number(directory("pids"), "pids.current"),
            "limit": _number(directory("pids"), "pids.max"),
        },
    }


def _cpu_v1(accounting: Path, cpu: Path | None) -> dict[str, Any]:
    cpu_stat = _read(cpu, "cpu.stat")
    times = v1_cpu_times(
        cpuacct_usage=_read(accounting, "cpuacct.usage"),
        cpuacct_stat=_read(accounting, "cpuacct.stat"),
        cpu_stat=cpu_stat,
    )
    return _cpu(times, cpu_stat, percpu=[int(word) for word in _read(accounting, "cpuacct.usage_percpu").split()])


def _cpu_v2(directory: Path | None) -> dict[str, Any]:
    cpu_stat = _read(directory, "cpu.stat")
    return _cpu(v2_cpu_times(cpu_stat), cpu_stat)


def _cpu(times: CpuTimes, cpu_stat: bytes, **v1_only: list[int]) -> dict[str, Any]:
    total, user, system, throttled_periods, throttled_time = times
    return {
        "usage": {"total": total, **v1_only, "kernel": system, "user": user},
        "throttling": {
            "periods": counter(cpu_stat, b"nr_periods"),
            "throttledPeriods": throttled_periods,
            "throttledTime": throttled_time,
        },
    }


def _memory_v1(directory: Path) -> dict[str, Any]:
    def entry(prefix: str) -> dict[str, int]:
        return {
            "usage": _number(directory, f"{prefix}.usage_in_bytes"),
            "max": _number(directory, f"{prefix}.max_usage_in_bytes"),
            "failcnt": _number(directory, f"{prefix}.failcnt"),
            "limit": _number(directory, f"{prefix}.limit_in_bytes"),
        }

    raw = counters(_read(directory, "memory.stat").decode())
    return {
        "cache": raw.get("total_cache", 0), "usage": entry("memory"), "swap": entry("memory.memsw"),
        "kernel": entry("memory.kmem"), "raw": raw,
    }  # fmt: skip


def _memory_v2(directory: Path | None) -> dict[str, Any]:
    raw = counters(_read(directory, "memory.stat").decode())
    swap = {"usage": _number(directory, "memory.swap.current"), "limit": _number(directory, "memory.swap.max")}
    used = {
        "usage": _number(directory, "memory.current"), "limit": _number(directory, "memory.max"),
        "max": _number(directory, "memory.peak"), "failcnt": counter(_read(directory, "memory.events"), b"max"),
    }  # fmt: skip
    return {"cache": raw.get("file", 0), "usage": used, "swap": swap, "raw": raw}


def _read(directory: Path | None, name: str) -> bytes:
    with suppress_errno(errno.ENOENT, errno.ENODEV, errno.EOPNOTSUPP):
        return (directory / name).read_bytes() if directory else b""
    return b""


def _number(directory: Path | None, name: str) -> int:
    """Return a file's number. As in runc, "max" is reported as 0."""
    return number(_read(directory, name))
