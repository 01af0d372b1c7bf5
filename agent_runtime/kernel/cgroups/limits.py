"""Translate a container's limits to cgroup v1 and v2 files. Pure.

Values are in the model's units: nano-CPUs, bytes of memory, number of processes. 0 means no limit, except for
processes, which have a default. A memory limit disables swap unless swap is requested: a container limited to 64 MiB
may not use another 64 MiB on disk.

The functions that return a single `Setting` are shared with `bundle/cgroup_files.py`, which translates OCI resources.
They take the kernel's units, and -1 for no limit.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from pyswarm.proto.model.resources import PIDS_MAX

PERIOD_MICROSECONDS = 100_000
_QUOTA_MINIMUM_MICROSECONDS = 1_000
DEFAULT_PIDS = 4096
"""The default process limit: enough for a database, but low enough to contain a fork bomb."""
V1_UNLIMITED_BYTES = 1 << 62
"""v1 has no "max" keyword: it shows the largest number of pages, in bytes, which is above this."""


@dataclass(frozen=True)
class Limits:
    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: int = 0
    swap_bytes: int = 0
    """Swap in addition to the memory limit; -1 is unlimited."""

    @property
    def max_pids(self) -> int:
        """The number of processes; -1 for no limit."""
        return -1 if self.pids >= PIDS_MAX else self.pids or DEFAULT_PIDS

    @property
    def memory_and_swap(self) -> int:
        """The v1 limit for memory plus swap; -1 for no limit."""
        return self.memory_bytes + self.swap_bytes if self.memory_bytes and self.swap_bytes >= 0 else -1

    @property
    def swap(self) -> int:
        """The v2 limit for swap alone; -1 for no limit."""
        return self.swap_bytes if self.memory_bytes and self.swap_bytes >= 0 else -1

    @property
    def quota_microseconds(self) -> int:
        """CPU time per period; -1 for no limit. The kernel refuses less than a millisecond."""
        quota = self.nano_cpus * PERIOD_MICROSECONDS // 1_000_000_000
        return max(_QUOTA_MINIMUM_MICROSECONDS, quota) if self.nano_cpus else -1


@dataclass(frozen=True)
class Setting:
    """Write `value` to `file` of the container's cgroup in the hierarchy of `controller`."""

    controller: str
    file: str
    value: str
    optional: bool = False


def pids_max(limit: int) -> Setting:
    return Setting("pids", "pids.max", or_max(limit))


def v1_memory_limit(limit_bytes: int) -> Setting:
    return Setting("memory", "memory.limit_in_bytes", str(limit_bytes))


def v1_memsw_limit(limit_bytes: int, *, optional: bool = True) -> Setting:
    """Memory and swap together. The file is missing if the kernel does not account swap."""
    return Setting("memory", "memory.memsw.limit_in_bytes", str(limit_bytes), optional)


def v1_cpu_period(microseconds: int) -> Setting:
    return Setting("cpu", "cpu.cfs_period_us", str(microseconds))


def v1_cpu_quota(microseconds: int) -> Setting:
    return Setting("cpu", "cpu.cfs_quota_us", str(microseconds))


def v1_allow_devices(rules: Iterable[str]) -> list[Setting]:
    return [Setting("devices", "devices.allow", rule) for rule in rules]


def v2_memory_max(limit_bytes: int) -> Setting:
    return Setting("memory", "memory.max", or_max(limit_bytes))


def v2_swap_max(limit_bytes: int) -> Setting:
    """Swap alone. The file is missing if the kernel does not account swap."""
    return Setting("memory", "memory.swap.max", or_max(limit_bytes), optional=True)


def v2_cpu_max(quota_microseconds: int, *, period_microseconds: int = PERIOD_MICROSECONDS) -> Setting:
    return Setting("cpu", "cpu.max", f"{or_max(quota_microseconds)} {period_microseconds}")


def or_max(limit: int) -> str:
    return "max" if limit < 0 else str(limit)


def v1_name(controller: str) -> str:
    return "blkio" if controller == "io" else controller


DEVICES_ALLOWED = (
    "c *:* m", "b *:* m",  # mknod is harmless, since opening is restricted
    "c 1:3 rwm", "c 1:5 rwm", "c 1:7 rwm", "c 1:8 rwm", "c 1:9 rwm",  # null zero full random urandom
    "c 5:0 rwm", "c 5:1 rwm", "c 5:2 rwm", "c 136:* rwm",  # tty console ptmx pts
)  # fmt: skip
DEFAULT_DEVICE_SETTINGS = (Setting("devices", "devices.deny", "a"), *v1_allow_devices(DEVICES_ALLOWED))
KERNEL_DEFAULTS = frozenset((v1_cpu_period(PERIOD_MICROSECONDS),))
"""Settings that a new cgroup has anyway. Writing them is expensive, as the kernel then visits all cgroups."""


def v1_settings(limits: Limits) -> list[Setting]:
    settings = [pids_max(limits.max_pids)]
    if limits.memory_bytes:
        # The memory+swap limit must never be below the memory limit, so it is written second.
        settings += [v1_memory_limit(limits.memory_bytes), v1_memsw_limit(limits.memory_and_swap)]
    if limits.nano_cpus:
        settings += [v1_cpu_period(PERIOD_MICROSECONDS), v1_cpu_quota(limits.quota_microseconds)]
    return [*settings, *DEFAULT_DEVICE_SETTINGS]


def v2_settings(limits: Limits) -> list[Setting]:
    """Return the v2 settings. Device rules are not included: they are an eBPF program attached to the parent cgroup."""
    settings = [pids_max(limits.max_pids)]
    if limits.memory_bytes:
        settings += [v2_memory_max(limits.memory_bytes), v2_swap_max(limits.swap)]
    if limits.nano_cpus:
        settings.append(v2_cpu_max(limits.quota_microseconds))
    return settings


def v1_changes(old: Limits, new: Limits) -> list[Setting]:
    """Return the writes that change a container's limits, ordered so that memory never exceeds memory+swap."""
    changes = []
    if new.pids != old.pids:
        changes.append(pids_max(new.max_pids))
    if (new.memory_bytes, new.memory_and_swap) != (old.memory_bytes, old.memory_and_swap):
        memory, with_swap = v1_memory_limit(new.memory_bytes or -1), v1_memsw_limit(new.memory_and_swap)
        shrinks = new.memory_and_swap >= 0 and not 0 <= old.memory_and_swap <= new.memory_and_swap
        changes += [memory, with_swap] if shrinks else [with_swap, memory]
    if new.nano_cpus != old.nano_cpus:
        changes += [v1_cpu_period(PERIOD_MICROSECONDS), v1_cpu_quota(new.quota_microseconds)]
    return changes


def v2_changes(old: Limits, new: Limits) -> list[Setting]:
    changes = []
    if new.pids != old.pids:
        changes.append(pids_max(new.max_pids))
    if (new.memory_bytes, new.swap) != (old.memory_bytes, old.swap):
        changes += [v2_memory_max(new.memory_bytes or -1), v2_swap_max(new.swap)]
    if new.nano_cpus != old.nano_cpus:
        changes.append(v2_cpu_max(new.quota_microseconds))
    return changes
