"""O4: what usage samples cost a node and the leader. `measure` returns the figures; run alone, it prints them as JSON.

    python tests/bench/usage_cost.py [NODES]

The leader's store, collector and query are the real ones, without connections: each sample is parsed out of a
serialized heartbeat, so gRPC's cost for the longer message is excluded (tests/bench/scale.py includes it). The node's
figure is the agent's share, with given counters; the runtime's reading of cgroups is not in it.
"""

import asyncio
import json
import random
import sys
import time
from collections.abc import Awaitable, Iterator, Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.builders import FakeClock, a_cluster, a_node, a_revision, a_service, a_task
from lib.scale.sessions import leader_of
from lib.scale.usage import sample_of

from pyswarm.common.entropy import SeededEntropy
from pyswarm.common.heartbeat_timing import period_seconds
from pyswarm.common.usage_rows import sample_period_seconds
from pyswarm.manager.access.rights import UNRESTRICTED
from pyswarm.manager.store.gc_tuning import set_up_collector
from pyswarm.manager.usage.collector import UsageCollector, run_sliced
from pyswarm.manager.usage.history import STEP_SECONDS
from pyswarm.manager.usage.query import UsageQuery
from pyswarm.proto.model.objects import Object, Task
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.v1 import dispatcher_pb2, runtime_pb2, usage_pb2
from pyswarm.worker.agent.usage.sampler import UsageSampler

TASKS_PER_NODE, TASKS_PER_SERVICE = 30, 75


async def measure(nodes: int = 5_000) -> dict[str, float]:
    return await _measure_leader(nodes) | {"agent_core_percent_per_100_containers": await _measure_agent()}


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
        FakeClock(),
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
        recording, recording_slice = await _cost(run_sliced(collector.history.record(snapshot, summary)))
        top = usage_pb2.GetUsageRequest(with_tasks=True, order=usage_pb2.USAGE_ORDER_CPU, limit=20)
        query = UsageQuery(top, UNRESTRICTED, snapshot=snapshot, summary=summary, oom_kills={})
        answering, answering_slice = await _cost(run_sliced(query.answer()))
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


async def _measure_agent(rounds: int = 50) -> float:
    containers = {f"{number:025}": runtime_pb2.Container() for number in range(100)}
    pressures = {f"{resource}_pressure": runtime_pb2.Pressure() for resource in ("cpu", "memory", "io")}
    stats = [runtime_pb2.ContainerStats(id=id, memory_limit_bytes=1, **pressures) for id in containers]
    response = runtime_pb2.GetStatsResponse(stats=stats).SerializeToString()

    async def get_stats(_: Sequence[str]) -> Sequence[runtime_pb2.ContainerStats]:
        return runtime_pb2.GetStatsResponse.FromString(response).stats

    sampler = UsageSampler(
        containers=lambda: containers, get_stats=get_stats, data_directory=Path("/"), heartbeat_period_seconds=float
    )
    began = time.process_time()
    async with asyncio.TaskGroup() as group:
        for _ in range(rounds):
            await sampler._sample(group)
    return round(100 * (time.process_time() - began) / rounds / sample_period_seconds(0), 3)


if __name__ == "__main__":
    set_up_collector()
    print(json.dumps(asyncio.run(measure(*map(int, sys.argv[1:])))))
