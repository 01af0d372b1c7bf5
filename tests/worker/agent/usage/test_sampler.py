"""The agent's samples: rates from counters, and what is left out when it cannot be read."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest
from lib.scale.sessions import time_passes
from lib.sim.virtual_time import on_a_virtual_clock

from pyswarm.common.usage_rows import TaskRow, unpack_row
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import usage_pb2
from pyswarm.worker.agent.usage import sampler as module
from pyswarm.worker.agent.usage.rates import Reading, container_reading, extend_window, task_row
from pyswarm.worker.agent.usage.sampler import UsageSampler, busy_ticks, read_machine
from pyswarm.worker.agent.usage.task_sampler import TaskSampler
from pyswarm.worker.runtime.client import RuntimeClient


def test_a_row_has_the_latest_rates_and_the_mean_of_30_seconds():
    window: tuple[Reading, ...] = ()
    for at in range(0, 65, 5):
        busy = 2.0 * max(0, at - 45)
        window = extend_window(window, Reading(at, busy, 100, (busy / 4, 0, 0), (10 * at, 20 * at)))
    row = task_row(window, pb.Container(limits={"nano_cpus": 4_000_000_000}), oom_kills=3)
    assert row == TaskRow(2, 100, 1, 10, 20, 1, 0.5, 0, 0, 3, 4, 0, 1, 100, 0.25)


def test_a_counter_that_goes_back_gives_no_negative_rate():
    after = Reading(5, 2, 0, network_bytes=(1, 1))
    assert extend_window([Reading(0, 1, 0, network_bytes=(9, 9))], after) == (after,)


@on_a_virtual_clock
async def test_a_tasks_row_sums_its_containers_and_counts_their_network_once(tmp_path: Path):
    async def get_stats(ids: Sequence[str]) -> list[pb.ContainerStats]:
        now = asyncio.get_running_loop().time()
        counters = {"cpu_ns": int(now * 0.5e9), "net_sent_bytes": int(now * 100), "memory_bytes": 10}
        return [pb.ContainerStats(id=id, memory_limit_bytes=1, **counters) for id in ids]

    def container(name: str, **limits: int) -> pb.Container:
        return pb.Container(config={"labels": {"pyswarm.task": "t1", "pyswarm.task.container": name}}, limits=limits)

    containers = {"t1": container("main", memory_bytes=64, nano_cpus=10**9), "c": container("proxy", memory_bytes=32)}
    sampler = UsageSampler(
        tasks=TaskSampler(lambda: containers, get_stats), data_directory=tmp_path, heartbeat_period_seconds=float
    )
    await sampler._sample_tasks()
    await time_passes(2)
    ((task_id, row),) = (await sampler._sample_tasks()).items()
    assert (task_id, row.cpu_cores, row.memory_bytes, row.sent_bytes_per_second) == ("t1", 1, 20, 100)
    assert (row.memory_limit_bytes, row.cpu_limit_cores, row.has_network) == (96, 0, 1)


def test_cgroup_v1_has_no_pressure_and_the_host_network_no_traffic():
    container = pb.Container(config=pb.ContainerConfig(network_namespace=HOST))
    assert container_reading(container, pb.ContainerStats(net_sent_bytes=9), at=1) == Reading(1, 0, 0, (), ())


def test_only_the_nodes_own_cpus_count_and_not_their_idle_time():
    assert busy_ticks("cpu  9 9 9 9 9 9 9\ncpu0 1 2 3 100 200 4 5 300\ncpu1 7 7 7 7 7 7 7\nintr 1", {0}) == 15


def test_a_kernel_without_pressure_still_has_cpu_and_memory(tmp_path: Path):
    (tmp_path / "stat").write_text("cpu 0 0 0 0 0 0 0\n")
    (tmp_path / "meminfo").write_text("MemTotal: 10 kB\nMemAvailable: 4 kB\n")
    assert read_machine(1, tmp_path) == Reading(1, 0, 6 * 1024)


@on_a_virtual_clock
async def test_the_machine_is_sampled_while_the_runtime_is_down_and_the_disk_hangs(monkeypatch: pytest.MonkeyPatch):
    is_down, disk_reads = False, []

    async def get_stats(ids: Sequence[str]) -> list[pb.ContainerStats]:
        if is_down:
            raise Unavailable("the runtime is down")
        cpu_ns = int(asyncio.get_running_loop().time() * 0.5e9)
        return [pb.ContainerStats(id="t1", cpu_ns=cpu_ns, memory_limit_bytes=1), pb.ContainerStats(id="stopped")]

    async def hang(*_: object, name: str) -> None:
        disk_reads.append(name)
        await asyncio.Event().wait()

    monkeypatch.setattr(module, "run_in_dedicated_thread", hang)
    containers = {"t1": pb.Container(), "stopped": pb.Container()}
    sampler = UsageSampler(
        tasks=TaskSampler(lambda: containers, get_stats), data_directory=Path("/"), heartbeat_period_seconds=float
    )
    async with asyncio.TaskGroup() as group:
        running = group.create_task(sampler.run())
        await time_passes(20)
        sample = usage_pb2.NodeSample.FromString(sampler.latest())
        assert (sample.task_ids, unpack_row(sample.task_rows, 0).cpu_cores) == ("t1", 0.5)
        is_down = True
        await time_passes(10)
        sample = usage_pb2.NodeSample.FromString(sampler.latest())
        assert (sample.task_ids, sample.machine.HasField("disk"), len(disk_reads)) == ("", False, 1)
        assert sample.machine.memory_bytes > 0
        running.cancel()


async def test_a_node_that_has_never_kept_files_does_not_ask_its_runtime(tmp_path: Path):
    runtime = RuntimeClient(tmp_path / "no.sock")
    try:
        assert await runtime.alerting_kept_files(tmp_path / "kept-files") == ()
    finally:
        await runtime.close()
