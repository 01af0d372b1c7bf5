"""Read the whole machine's CPU time, memory, pressure and disk space. See proc_stat(5) and the kernel's psi.rst."""

import errno
import os
from collections.abc import Collection
from pathlib import Path

from pyswarm.common.node.resource_probes import PROC, sample_memory
from pyswarm.proto.v1 import usage_pb2
from pyswarm.worker.agent.usage.rates import Reading


def read_machine(at: float, proc: Path = PROC) -> Reading:
    """Reads only kernel counters, so it does not block. Raises OSError."""
    ticks = busy_ticks((proc / "stat").read_text(), os.sched_getaffinity(0))
    memory = next(sample_memory((), proc=proc)).usage
    return Reading(at, ticks / os.sysconf("SC_CLK_TCK"), memory.total - memory.free, _stalled_seconds(proc))


def busy_ticks(stat: str, cpus: Collection[int]) -> int:
    """Return the busy time of these CPUs, which are the ones that the node counts as its capacity."""
    names = {f"cpu{number}" for number in cpus}
    ticks = 0
    for line in stat.splitlines():
        if line.partition(" ")[0] in names:
            user, nice, system, _idle, _iowait, irq, softirq = map(int, line.split()[1:8])
            ticks += user + nice + system + irq + softirq
    return ticks


def _stalled_seconds(proc: Path) -> tuple[float, ...]:
    try:
        texts = [(proc / "pressure" / resource).read_text() for resource in ("cpu", "memory", "io")]
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.EOPNOTSUPP):  # built without PSI, or booted with psi=0
            return ()
        raise
    # The first line is "some avg10=… avg60=… avg300=… total=MICROSECONDS".
    return tuple([int(text.partition("total=")[2].split()[0]) / 1e6 for text in texts])


def read_disk(directory: Path) -> usage_pb2.DiskSpace:
    """Blocks for as long as the file system hangs. Raises OSError."""
    stats = os.statvfs(directory)
    used_blocks = stats.f_blocks - stats.f_bfree
    return usage_pb2.DiskSpace(
        used_bytes=used_blocks * stats.f_frsize, total_bytes=(used_blocks + stats.f_bavail) * stats.f_frsize
    )
