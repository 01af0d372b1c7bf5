"""Translate `linux.resources` to cgroup v1 and v2 files, with the OCI specification's conversions. Pure.

0 or absent means "not given", -1 "no limit". A requested setting whose file is missing is an error, except for the few
that kernels have dropped. In v2, device rules are an eBPF program: see `cgroups/device_filter.py`.
"""

import math
from collections.abc import Callable
from typing import NamedTuple

from pyswarm.agent_runtime.bundle.spec_linux import BlockIO, CpuLimit, DeviceRule, MemoryLimit, Resources
from pyswarm.agent_runtime.kernel.cgroups.limits import (
    PERIOD_MICROSECONDS,
    V1_UNLIMITED_BYTES,
    Setting,
    or_max,
    pids_max,
    v1_cpu_period,
    v1_cpu_quota,
    v1_memory_limit,
    v1_memsw_limit,
    v2_cpu_max,
    v2_memory_max,
    v2_swap_max,
)


class CurrentLimits(NamedTuple):
    """A cgroup's current limits, which affect how new ones are written. Defaults match a new cgroup; -1: no limit."""

    memory: int = -1
    memory_and_swap: int = -1
    cpu_quota: int = -1
    cpu_period: int = PERIOD_MICROSECONDS


NEW_CGROUP_LIMITS = CurrentLimits()
_SOFT_LIMIT, _KERNEL_LIMIT = "memory.soft_limit_in_bytes", "memory.kmem.limit_in_bytes"


def v1_files(resources: Resources, current: CurrentLimits = NEW_CGROUP_LIMITS) -> list[Setting]:
    """Return the settings to write, ordered so that no limit exceeds a dependent one at any step."""
    return [
        *_v1_memory(resources.memory, current.memory_and_swap),
        *_v1_cpu(resources.cpu, current.cpu_period),
        *_pids(resources),
        *_v1_block_io(resources.block_io),
        *(Setting("hugetlb", f"hugetlb.{page.page_size}.limit_in_bytes", str(page.limit))
          for page in resources.hugepage_limits),
        *_v1_network(resources),
        *_rdma(resources),
        *(_v1_device(rule) for rule in resources.devices),
    ]  # fmt: skip


def v2_files(resources: Resources, current: CurrentLimits = NEW_CGROUP_LIMITS) -> list[Setting]:
    return [
        *_v2_memory(resources.memory, current.memory),
        *_v2_cpu(resources.cpu, current),
        *_pids(resources),
        *_v2_block_io(resources.block_io),
        *(Setting("hugetlb", f"hugetlb.{page.page_size}.max", str(page.limit)) for page in resources.hugepage_limits),
        *_rdma(resources),
        *(Setting(key.partition(".")[0], key, value) for key, value in resources.unified.items()),
    ]


def v1_ignored(memory: MemoryLimit, read_file: Callable[[str], str]) -> list[str]:
    """Return the fields whose limit the kernel accepted but silently ignored, as newer kernels do with some v1 limits.
    `read_file` returns the content of a cgroup file, or "" if it is missing.
    """
    requested = (("reservation", memory.reservation, _SOFT_LIMIT), ("kernel", memory.kernel, _KERNEL_LIMIT))
    return [
        field
        for field, limit, file in requested
        if 0 < limit < V1_UNLIMITED_BYTES and int(read_file(file) or 0) >= V1_UNLIMITED_BYTES
    ]


def cpu_weight(shares: int) -> int:
    """Map v1 shares (2..262144, default 1024) to a v2 weight (1..10000, default 100) with the newer formula."""
    if shares <= 2:
        return 1
    if shares >= 262_144:
        return 10_000
    power = math.log2(shares)
    return math.ceil(10 ** ((power * power + 125 * power) / 612 - 7 / 34))


def io_weight(weight: int) -> int:
    """Map a v1 weight (10..1000) to a v2 weight (1..10000)."""
    return 1 + (weight - 10) * 9999 // 990


def _v1_memory(memory: MemoryLimit, current_memsw: int) -> list[Setting]:
    limits = []
    swap = memory.swap or min(0, memory.limit)  # unlimited memory implies unlimited memory plus swap
    if memory.limit:
        limits.append(v1_memory_limit(memory.limit))
    if swap:
        limits.append(v1_memsw_limit(swap, optional=swap < 0))
    if memory.limit == -1 or 0 <= current_memsw < memory.limit:
        limits.reverse()
    others = [
        Setting("memory", name, str(value))
        for name, value in (
            (_SOFT_LIMIT, memory.reservation or None),
            ("memory.kmem.tcp.limit_in_bytes", memory.kernel_tcp or None),
            ("memory.swappiness", memory.swappiness),
            ("memory.oom_control", 1 if memory.disable_oom_killer else None),
        )
        if value is not None
    ]
    if memory.kernel:  # removed in Linux 5.16
        others.append(Setting("memory", _KERNEL_LIMIT, str(memory.kernel), optional=True))
    return [*limits, *others]


def _v2_memory(memory: MemoryLimit, current_limit: int) -> list[Setting]:
    settings = []
    if memory.limit:
        settings.append(v2_memory_max(memory.limit))
    if memory.swap:
        # v1 counts memory and swap together, v2 swap alone.
        swap = memory.swap if memory.swap < 0 else memory.swap - max(0, memory.limit or current_limit)
        settings.append(v2_swap_max(swap))
    if memory.reservation:
        settings.append(Setting("memory", "memory.low", or_max(memory.reservation)))
    return settings


def _v1_cpu(cpu: CpuLimit, current_period: int) -> list[Setting]:
    bandwidth = [v1_cpu_period(cpu.period)] if cpu.period else []
    if cpu.quota:
        bandwidth.append(v1_cpu_quota(cpu.quota))
    if cpu.period < current_period:
        bandwidth.reverse()  # with a shorter period, the old quota may exceed the parent cgroup's
    return [
        *_if_set("cpu.shares", cpu.shares or None),
        *_if_set("cpu.rt_period_us", cpu.realtime_period or None),
        *_if_set("cpu.rt_runtime_us", cpu.realtime_runtime or None),
        *bandwidth,
        *_if_set("cpu.cfs_burst_us", cpu.burst),
        *_if_set("cpu.idle", cpu.idle),
        *_if_set("cpuset.cpus", cpu.cpus or None),
        *_if_set("cpuset.mems", cpu.mems or None),
    ]


def _v2_cpu(cpu: CpuLimit, old: CurrentLimits) -> list[Setting]:
    settings = []
    if cpu.idle is not None:
        settings.append(Setting("cpu", "cpu.idle", str(cpu.idle)))
    if cpu.shares:
        settings.append(Setting("cpu", "cpu.weight", str(cpu_weight(cpu.shares))))
    if cpu.quota or cpu.period:
        settings.append(v2_cpu_max(cpu.quota or old.cpu_quota, period_microseconds=cpu.period or old.cpu_period))
    if cpu.burst is not None:
        settings.append(Setting("cpu", "cpu.max.burst", str(cpu.burst)))
    if cpu.cpus:
        settings.append(Setting("cpuset", "cpuset.cpus", cpu.cpus))
    if cpu.mems:
        settings.append(Setting("cpuset", "cpuset.mems", cpu.mems))
    return settings


def _pids(resources: Resources) -> list[Setting]:
    if resources.pids is None or resources.pids.limit == 0:
        return []
    return [pids_max(resources.pids.limit)]


def _v1_block_io(block_io: BlockIO) -> list[Setting]:
    settings = []
    if block_io.weight:  # Linux 5.0 removed CFQ's blkio.weight; BFQ has its own file, if it is loaded
        settings.append(Setting("blkio", "blkio.bfq.weight", str(block_io.weight), optional=True))
    for device in block_io.weight_device:
        value = f"{device.major}:{device.minor} {device.weight}"
        settings.append(Setting("blkio", "blkio.bfq.weight_device", value, optional=True))
    for name, devices in (
        ("read_bps", block_io.throttle_read_bps_device), ("write_bps", block_io.throttle_write_bps_device),
        ("read_iops", block_io.throttle_read_iops_device), ("write_iops", block_io.throttle_write_iops_device),
    ):  # fmt: skip
        file = f"blkio.throttle.{name}_device"
        settings += [Setting("blkio", file, f"{device.major}:{device.minor} {device.rate}") for device in devices]
    return settings


def _v2_block_io(block_io: BlockIO) -> list[Setting]:
    settings = []
    if block_io.weight:
        settings.append(Setting("io", "io.weight", f"default {io_weight(block_io.weight)}", optional=True))
    for device in block_io.weight_device:
        value = f"{device.major}:{device.minor} {io_weight(device.weight)}"
        settings.append(Setting("io", "io.weight", value, optional=True))
    for name, devices in (
        ("rbps", block_io.throttle_read_bps_device), ("wbps", block_io.throttle_write_bps_device),
        ("riops", block_io.throttle_read_iops_device), ("wiops", block_io.throttle_write_iops_device),
    ):  # fmt: skip
        settings += [Setting("io", "io.max", f"{dev.major}:{dev.minor} {name}={dev.rate}") for dev in devices]
    return settings


def _v1_network(resources: Resources) -> list[Setting]:
    settings = []
    if resources.network.class_id is not None:
        settings.append(Setting("net_cls", "net_cls.classid", str(resources.network.class_id)))
    for entry in resources.network.priorities:
        settings.append(Setting("net_prio", "net_prio.ifpriomap", f"{entry.name} {entry.priority}"))
    return settings


def _rdma(resources: Resources) -> list[Setting]:
    settings = []
    for device, limit in resources.rdma.items():
        handles, objects = ("max" if value is None else str(value) for value in (limit.hca_handles, limit.hca_objects))
        settings.append(Setting("rdma", "rdma.max", f"{device} hca_handle={handles} hca_object={objects}"))
    return settings


def _v1_device(rule: DeviceRule) -> Setting:
    file = "devices.allow" if rule.allow else "devices.deny"
    if rule.type == "a" and rule.major < 0 and rule.minor < 0:
        return Setting("devices", file, "a")
    numbers = ":".join("*" if number < 0 else str(number) for number in (rule.major, rule.minor))
    return Setting("devices", file, f"{rule.type} {numbers} {rule.access or 'rwm'}")


def _if_set(file: str, value: int | str | None) -> list[Setting]:
    return [] if value is None else [Setting(file.partition(".")[0], file, str(value))]
