"""What usage samples cost a node and the leader. `measure` returns the figures; run alone, it prints them as JSON.

    python tests/bench/usage_cost.py [NODES]

The leader's store, collector and query are the real ones, without connections: each sample is parsed out of a
serialized heartbeat, so gRPC's cost for the longer message is excluded (tests/bench/scale.py includes it).

A node's cost is the whole CPU time of a real runtime daemon and of the real sampler, at its real period, with 100
containers. The runtime rereads only some of the idle containers, so there is a second figure for containers that all
run briefly in every period. Needs root.
"""

import asyncio
import json
import os
import random
import sys
import tempfile
import time
from collections.abc import Awaitable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.images.busybox import make_rootfs
from lib.runtime.runtime_host import RuntimeHost, runtime_host
from lib.scale.sessions import leader_of
from lib.scale.usage import sample_of
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task
from lib.util.entropy import SeededEntropy

from pyswarm.common.clock import SystemClock
from pyswarm.common.heartbeat_timing import period_seconds
from pyswarm.common.usage_rows import sample_period_seconds
from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.features.usage.collector import UsageCollector
from pyswarm.manager.features.usage.history import STEP_SECONDS
from pyswarm.manager.features.usage.query import UsageQuery
from pyswarm.manager.store.gc_tuning import set_up_collector
from pyswarm.manager.time_slices import run_sliced
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.v1 import dispatcher_pb2, usage_pb2
from pyswarm.worker.agent.usage.sampler import FIRST_SAMPLE_SECONDS, UsageSampler
from pyswarm.worker.agent.usage.task_sampler import TaskSampler
from pyswarm.worker.runtime.client import RuntimeClient

TASKS_PER_NODE, TASKS_PER_SERVICE = 30, 75
SAMPLES = 6
CONTAINER_SCRIPTS = {"idle": "exec sleep 3600", "active": "while sleep 4; do :; done"}


async def measure(nodes: int = 5_000) -> dict[str, float]:
    node_figures = await _measure_node()  # first, while this process is as small as an agent
    return await _measure_leader(nodes) | node_figures


def _objects(node_count: int) -> Iterator[Object]:
    ids, task_count = SeededEntropy(1), node_count * TASKS_PER_NODE
    nodes = [a_node(ids.new_id()) for _ in range(node_count)]
    services = [a_service(ids.new_id(), reserve_cpus=0.1) for _ in range(max(1, task_count // TASKS_PER_SERVICE))]
    yield from (a_cluster(), *nodes, *services, *map(a_revision, services))
    for number in range(task_count):
        slot, position = divmod(number, len(services))
        yield a_task(ids.new_id(), service=services[position], slot=slot + 1, node=nodes[number // TASKS_PER_NODE])


async def _measure_leader(nodes: int) -> dict[str, float]:
    heartbeat_seconds, clock, rng = (
        period_seconds(ClusterSpec().heartbeat_period_seconds, nodes),
        SystemClock(),
        random.Random(1),
    )
    period = sample_period_seconds(heartbeat_seconds)
    async with leader_of(_objects(nodes)) as leader:
        snapshot = leader.store.view
        collector = UsageCollector(store=leader.store, clock=clock, heartbeat_period_seconds=lambda: heartbeat_seconds)
        samples = {node.id: sample_of(snapshot.ids_by(Task, "node", node.id), rng) for node in snapshot.nodes()}
        heartbeats = {
            id: dispatcher_pb2.HeartbeatRequest(usage=each).SerializeToString() for id, each in samples.items()
        }
        began = time.process_time()
        for node_id, heartbeat in heartbeats.items():
            collector.receive(node_id, dispatcher_pb2.HeartbeatRequest.FromString(heartbeat).usage)
        receiving = time.process_time() - began
        summing, summing_slice = await _cost(collector.summary())
        summary = await collector.summary()
        assert sum(len(service.sampled) for service in summary.services.values()) == nodes * TASKS_PER_NODE
        recording, recording_slice = await _cost(run_sliced(collector.history.record(snapshot, summary), clock))
        top = usage_pb2.GetUsageRequest(with_tasks=True, order=usage_pb2.USAGE_ORDER_CPU, limit=20)
        query = UsageQuery(top, UNRESTRICTED, snapshot=snapshot, summary=summary, oom_kills={})
        answering, answering_slice = await _cost(run_sliced(query.answer(), clock))
        return {
            "nodes": nodes,
            "tasks": nodes * TASKS_PER_NODE,
            "sample_bytes_per_task": round(sum(map(len, samples.values())) / nodes / TASKS_PER_NODE),
            "leader_core_percent": round(100 * (receiving / period + (summing + recording) / STEP_SECONDS), 2),
            "summary_ms": round(1000 * summing),
            "top_query_ms": round(1000 * answering),
            "longest_slice_ms": round(1000 * max(summing_slice, recording_slice, answering_slice), 1),
            "raft_writes": leader.store.view.version - snapshot.version,
        }


async def _cost(work: Awaitable[object]) -> tuple[float, float]:
    """Return the CPU seconds of the work, and of its longest turn on the event loop."""
    task, turns = asyncio.ensure_future(work), []
    while not task.done():
        began = time.process_time()
        await asyncio.sleep(0)
        turns.append(time.process_time() - began)
    task.result()
    return sum(turns), max(turns)


async def _measure_node() -> dict[str, float]:
    figures = {}
    with tempfile.TemporaryDirectory(prefix="usage-") as folder:
        make_rootfs(Path(folder) / "rootfs")
        for kind, script in CONTAINER_SCRIPTS.items():
            async with runtime_host(Path(folder) / "rootfs") as host:
                agent, runtime = await _sampling_core_percents(host, script)
            figures |= {
                f"agent_core_percent_100_{kind}": round(agent, 3),
                f"runtime_core_percent_100_{kind}": round(runtime, 3),
                f"node_core_percent_100_{kind}": round(agent + runtime, 3),
            }
    return figures


async def _sampling_core_percents(host: RuntimeHost, script: str) -> tuple[float, float]:
    """Return the shares of a core that this process and the runtime use while 100 containers are sampled."""
    assert host.daemon is not None
    containers = {id: await host.start(id, "sh", "-c", script) for id in (f"{number:025}" for number in range(100))}
    client, period = RuntimeClient(host.paths.runtime_socket), sample_period_seconds(0)
    sampler = UsageSampler(
        tasks=TaskSampler(lambda: containers, client.stats), data_directory=host.root, heartbeat_period_seconds=float
    )
    pids = os.getpid(), host.daemon.pid
    async with asyncio.TaskGroup() as group:
        sampling = group.create_task(sampler.run())
        await asyncio.sleep(FIRST_SAMPLE_SECONDS + period / 2)  # the measurement begins and ends between two samples
        before = [_cpu_seconds(pid) for pid in pids]
        await asyncio.sleep(SAMPLES * period)
        agent, runtime = (_cpu_seconds(pid) - earlier for pid, earlier in zip(pids, before, strict=True))
        sampling.cancel()
    await client.close()
    assert usage_pb2.NodeSample.FromString(sampler.latest()).task_ids.split() == list(containers)
    return 100 * agent / (SAMPLES * period), 100 * runtime / (SAMPLES * period)


def _cpu_seconds(pid: int) -> float:
    """Read the clock that clock_getcpuclockid(3) returns. /proc/PID/stat counts in ticks, which is too coarse."""
    return time.clock_gettime(~pid << 3 | 2)


if __name__ == "__main__":
    set_up_collector()
    print(json.dumps(asyncio.run(measure(*map(int, sys.argv[1:])))))
