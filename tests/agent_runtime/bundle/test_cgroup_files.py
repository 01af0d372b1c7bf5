"""Resources as cgroup files, with the specification's conversions between the versions."""

import msgspec
import pytest

from pyswarm.agent_runtime.bundle.cgroup_files import (
    CurrentLimits,
    cpu_weight,
    io_weight,
    v1_files,
    v1_ignored,
    v2_files,
)
from pyswarm.agent_runtime.bundle.spec_linux import (
    BlockIO,
    CpuLimit,
    DeviceRule,
    HugepageLimit,
    InterfacePriority,
    MemoryLimit,
    NetworkClass,
    PidsLimit,
    RdmaLimit,
    Resources,
    ThrottleDevice,
    WeightDevice,
)
from pyswarm.agent_runtime.kernel.cgroups.limits import Setting

WANTED = Resources(
    memory=MemoryLimit(limit=100, swap=150, reservation=50),
    cpu=CpuLimit(shares=1024, quota=50_000, period=100_000, cpus="0-1"),
    pids=PidsLimit(-1),
    block_io=BlockIO(weight=500, throttle_read_bps_device=(ThrottleDevice(8, 0, 1000),)),
    devices=(DeviceRule(False, access="rwm"), DeviceRule(True, "c", 10, 200, "rw")),
)


def written(settings: list[Setting]) -> list[tuple[str, str]]:
    return [(setting.file, setting.value) for setting in settings]


def test_v1_files() -> None:
    assert written(v1_files(WANTED)) == [
        ("memory.limit_in_bytes", "100"), ("memory.memsw.limit_in_bytes", "150"),
        ("memory.soft_limit_in_bytes", "50"), ("cpu.shares", "1024"), ("cpu.cfs_period_us", "100000"),
        ("cpu.cfs_quota_us", "50000"), ("cpuset.cpus", "0-1"), ("pids.max", "max"), ("blkio.bfq.weight", "500"),
        ("blkio.throttle.read_bps_device", "8:0 1000"), ("devices.deny", "a"), ("devices.allow", "c 10:200 rw"),
    ]  # fmt: skip


_KEPT, _NONE = str(32 << 20), "9223372036854771712"


@pytest.mark.parametrize(("shown", "ignored"), [
    pytest.param(_KEPT, [], id="a kernel that keeps to the limits"),
    pytest.param(_NONE, ["reservation", "kernel"], id="one that takes them and ignores them"),
    pytest.param("", [], id="one without these files, or with cgroup v2"),
])  # fmt: skip
def test_limits_that_the_kernel_ignores_are_reported(shown: str, ignored: list[str]) -> None:
    wanted = MemoryLimit(limit=64 << 20, reservation=32 << 20, kernel=32 << 20)
    assert v1_ignored(wanted, lambda _file: shown) == ignored
    assert v1_ignored(MemoryLimit(reservation=-1, kernel=-1), lambda _file: shown) == []
    assert v1_ignored(MemoryLimit(), lambda _file: shown) == []


def test_v2_files_count_swap_alone() -> None:
    assert written(v2_files(WANTED)) == [
        ("memory.max", "100"), ("memory.swap.max", "50"), ("memory.low", "50"), ("cpu.weight", "100"),
        ("cpu.max", "50000 100000"), ("cpuset.cpus", "0-1"), ("pids.max", "max"), ("io.weight", "default 4950"),
        ("io.max", "8:0 rbps=1000"),
    ]  # fmt: skip


def test_unchanged_limits_stay_in_force() -> None:
    before = CurrentLimits(cpu_quota=50_000, cpu_period=200_000)
    assert written(v2_files(Resources(cpu=CpuLimit(period=300_000)), before)) == [("cpu.max", "50000 300000")]
    assert written(v2_files(Resources(cpu=CpuLimit(quota=70_000)), before)) == [("cpu.max", "70000 200000")]
    swap = Resources(memory=MemoryLimit(swap=150))
    assert written(v2_files(swap, CurrentLimits(memory=100))) == [("memory.swap.max", "50")]


def test_v1_limits_stay_consistent_during_an_update() -> None:
    before = CurrentLimits(cpu_quota=50_000, cpu_period=100_000)
    shorter = Resources(cpu=CpuLimit(period=10_000, quota=3000))
    assert written(v1_files(shorter, before)) == [("cpu.cfs_quota_us", "3000"), ("cpu.cfs_period_us", "10000")]
    unlimited = Resources(memory=MemoryLimit(limit=-1))
    assert written(v1_files(unlimited)) == [("memory.memsw.limit_in_bytes", "-1"), ("memory.limit_in_bytes", "-1")]


REST = Resources(
    memory=MemoryLimit(kernel=1, kernel_tcp=2, swappiness=0, disable_oom_killer=True),
    cpu=CpuLimit(burst=3, idle=1, realtime_period=5, realtime_runtime=4, mems="0"),
    block_io=BlockIO(
        weight_device=(WeightDevice(8, 0, 10),),
        throttle_write_bps_device=(ThrottleDevice(8, 0, 1),),
        throttle_read_iops_device=(ThrottleDevice(8, 0, 2),),
        throttle_write_iops_device=(ThrottleDevice(8, 0, 3),),
    ),
    hugepage_limits=(HugepageLimit("2MB", 6),),
    network=NetworkClass(7, (InterfacePriority("eth0", 8),)),
    rdma={"mlx5_1": RdmaLimit(hca_handles=9)},
)


def test_rarely_used_resources_have_their_files_too() -> None:
    assert written(v1_files(REST)) == [
        ("memory.kmem.tcp.limit_in_bytes", "2"), ("memory.swappiness", "0"), ("memory.oom_control", "1"),
        ("memory.kmem.limit_in_bytes", "1"), ("cpu.rt_period_us", "5"), ("cpu.rt_runtime_us", "4"),
        ("cpu.cfs_burst_us", "3"), ("cpu.idle", "1"), ("cpuset.mems", "0"), ("blkio.bfq.weight_device", "8:0 10"),
        ("blkio.throttle.write_bps_device", "8:0 1"), ("blkio.throttle.read_iops_device", "8:0 2"),
        ("blkio.throttle.write_iops_device", "8:0 3"), ("hugetlb.2MB.limit_in_bytes", "6"), ("net_cls.classid", "7"),
        ("net_prio.ifpriomap", "eth0 8"), ("rdma.max", "mlx5_1 hca_handle=9 hca_object=max"),
    ]  # fmt: skip
    # v2 has no files for the memory of the kernel, real time and traffic classes.
    assert written(v2_files(msgspec.structs.replace(REST, unified={"memory.high": "5"}))) == [
        ("cpu.idle", "1"), ("cpu.max.burst", "3"), ("cpuset.mems", "0"), ("io.weight", "8:0 1"),
        ("io.max", "8:0 wbps=1"), ("io.max", "8:0 riops=2"), ("io.max", "8:0 wiops=3"), ("hugetlb.2MB.max", "6"),
        ("rdma.max", "mlx5_1 hca_handle=9 hca_object=max"), ("memory.high", "5"),
    ]  # fmt: skip


def test_the_limit_of_memory_and_swap_is_raised_first_and_lowered_last() -> None:
    memory = Resources(memory=MemoryLimit(limit=200, swap=200))
    assert v1_files(memory, CurrentLimits(memory_and_swap=100))[0].file == "memory.memsw.limit_in_bytes"
    assert v1_files(memory, CurrentLimits(memory_and_swap=300))[0].file == "memory.limit_in_bytes"
    assert v1_files(memory, CurrentLimits())[0].file == "memory.limit_in_bytes"


@pytest.mark.parametrize(("shares", "weight"), [(2, 1), (512, 59), (1024, 100), (262_144, 10_000), (1, 1)])
def test_cpu_shares_become_a_weight(shares: int, weight: int) -> None:
    assert cpu_weight(shares) == weight


@pytest.mark.parametrize(("old", "new"), [(10, 1), (1000, 10_000), (500, 4950)])
def test_a_block_io_weight_is_scaled(old: int, new: int) -> None:
    assert io_weight(old) == new
