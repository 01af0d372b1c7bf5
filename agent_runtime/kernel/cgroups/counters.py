"""Parse the counters in cgroup v1 and v2 files, for the daemon and for `pyswarm-oci`.

The callers read the files; a missing one is passed as empty and counts as 0.
"""

import os

TICK_NANOSECONDS = 1_000_000_000 // os.sysconf("SC_CLK_TCK")

CpuTimes = tuple[int, int, int, int, int]
"""Total, user and system time, the number of throttled periods, and throttled time. Times are in nanoseconds."""


def number(content: bytes) -> int:
    """Return the value of a file that holds a single number; 0 for "max"."""
    stripped = content.strip()
    return int(stripped) if stripped.isdigit() else 0


def counter(content: bytes, name: bytes) -> int:
    """Return the value of `name` in a flat keyed file such as memory.stat; 0 if absent.

    Does not parse each line: some files have fifty, and those of many containers are read at a time.
    """
    _, key, rest = (b"\n" + content).partition(b"\n" + name + b" ")
    return int(rest.partition(b"\n")[0]) if key else 0


def counters(text: str) -> dict[str, int]:
    """Return all values of a flat keyed file."""
    pairs = (line.partition(" ") for line in text.splitlines())
    return {name: int(value) for name, _, value in pairs if value.isdecimal()}


def v1_cpu_times(*, cpuacct_usage: bytes, cpuacct_stat: bytes, cpu_stat: bytes) -> CpuTimes:
    return (
        number(cpuacct_usage),
        counter(cpuacct_stat, b"user") * TICK_NANOSECONDS,
        counter(cpuacct_stat, b"system") * TICK_NANOSECONDS,
        counter(cpu_stat, b"nr_throttled"),
        counter(cpu_stat, b"throttled_time"),
    )


def v2_cpu_times(cpu_stat: bytes) -> CpuTimes:
    return (
        counter(cpu_stat, b"usage_usec") * 1000,
        counter(cpu_stat, b"user_usec") * 1000,
        counter(cpu_stat, b"system_usec") * 1000,
        counter(cpu_stat, b"nr_throttled"),
        counter(cpu_stat, b"throttled_usec") * 1000,
    )
