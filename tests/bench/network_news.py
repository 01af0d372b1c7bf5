"""Benchmark the leader's cost of sending network updates to thousands of nodes: memory and CPU time.

    python tests/bench/network_news.py                  # 5,000 nodes, 100,000 endpoints, 50 nodes a network
    python tests/bench/network_news.py --agents 500 --endpoints 10000

The store and the dispatcher are the real ones, with a session for each node; agents send the requested receipts. There
are no connections: each message is encoded and dropped, so the figures exclude gRPC's work. The last line gives the
number of messages, and `tests/bench/scale.py --networks` uses the real protocol.

Memory is the extra that Python allocates for a cluster whose tasks are on networks over one whose tasks are not: in the
store and in the dispatcher's table; and at the peak, just after all sessions were opened, also for the cached encoded
full views. CPU time is measured while tasks are asked to stop, end, are placed and run, on a virtual clock and
including the writes to the store; heartbeats are excluded. The last line is one JSON object.
"""

import argparse
import asyncio
import gc
import json
import logging
import random
import sys
import time
import tracemalloc
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.network.expected_views import a_peer_node, a_service_on, an_overlay
from lib.scale.sessions import AgentSession, Leader, leader_of, time_passes
from lib.sim.virtual_time import VirtualLoop
from lib.specs.builders import a_cluster, a_revision, a_task
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.core.dispatcher.serving.network_watch import FULL_STATE_CACHE_SECONDS
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.gc_tuning import set_up_collector
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import dispatcher_pb2 as pb

AIM_MB, AIM_CORE = 50, 0.2
SERVICES_OF_A_NETWORK = 10
SETTLE_SECONDS = 10.0
"""Longer than sessions rest between two messages."""

NEVER_SECONDS = 1e6


@dataclass(frozen=True)
class Size:
    agents: int
    endpoints: int
    nodes_of_a_network: int
    changes_per_second: float
    seconds: float


class Agents:
    """All simulated agents. They count the messages that they receive."""

    def __init__(self, leader: Leader) -> None:
        self.messages = self.bytes = self.receipts = 0
        self._leader = leader
        self._lines: dict[str, AgentSession] = {}

    async def open(self) -> None:
        for node in self._leader.store.view.nodes():
            self._lines[node.id] = await self._leader.open(
                node.id, lambda message, id=node.id: self._receive(id, message)
            )
        await time_passes(SETTLE_SECONDS)

    def _receive(self, node_id: str, message: pb.AssignmentsMessage) -> None:
        self.messages += 1
        self.bytes += len(message.SerializeToString())
        if message.wants_receipt and not message.is_continued:
            self.receipts += 1
            self._lines[node_id].send_receipt(message.results_in)


def objects_of(size: Size, *, has_networks: bool) -> Iterator[Object]:
    """Yield a cluster in which each network has its own nodes, and its services' tasks are spread over those."""
    yield replace(a_cluster(spec=ClusterSpec(heartbeat_period_seconds=NEVER_SECONDS)), format=FORMAT)
    yield from (a_peer_node(number + 1) for number in range(size.agents))
    networks = max(1, size.agents // size.nodes_of_a_network)
    for number in range(networks):
        network = replace(an_overlay(f"net{number}", number=number % 256), id=SYSTEM_ENTROPY.new_id())
        on = (network.id,) if has_networks else ()
        services = [
            a_service_on(SYSTEM_ENTROPY.new_id(), *on, name=f"stack{number}_service{n}")
            for n in range(SERVICES_OF_A_NETWORK)
        ]
        yield from (network, *services, *map(a_revision, services))
        for n in range(size.endpoints // networks):
            node = (number * size.nodes_of_a_network + n % size.nodes_of_a_network) % size.agents + 1
            task = a_task(SYSTEM_ENTROPY.new_id(), service=services[n % len(services)], node=f"n{node}", slot=n + 1)
            yield replace(task, addresses=(f"10.{number % 256}.{n >> 8}.{n & 255}",) if has_networks else ())


async def allocated_mb(size: Size, *, has_networks: bool) -> tuple[float, float]:
    """Return the leader's memory just after all nodes have received their full views, and a while later."""
    gc.collect()
    tracemalloc.start()
    try:
        async with leader_of(objects_of(size, has_networks=has_networks)) as leader:
            await leader.lead()
            await Agents(leader).open()
            gc.collect()
            peak = tracemalloc.get_traced_memory()[0]
            await time_passes(2 * FULL_STATE_CACHE_SECONDS)
            gc.collect()
            return peak / 1e6, tracemalloc.get_traced_memory()[0] / 1e6
    finally:
        tracemalloc.stop()


def task_lifecycles(tasks: list[Task], rng: random.Random) -> Iterator[Task]:
    """Yield changes that are sent to nodes: one task after the other stops and ends, and another replaces it."""
    for task in rng.sample(tasks, len(tasks)):
        stopped = replace(task, desired_state=TaskState.SHUTDOWN)
        yield stopped
        yield replace(stopped, status=replace(task.status, state=TaskState.SHUTDOWN))
        following = replace(task, id=SYSTEM_ENTROPY.new_id())
        yield replace(following, status=replace(task.status, state=TaskState.ASSIGNED))
        yield following


async def measure_updates(size: Size) -> dict[str, float]:
    async with leader_of(objects_of(size, has_networks=True)) as leader:
        set_up_collector()
        agents, began = Agents(leader), time.process_time()
        await leader.lead()
        await agents.open()
        opened = {"opening_cpu_s": round(time.process_time() - began, 2), "opening_mb": round(agents.bytes / 1e6, 1)}
        changes = task_lifecycles(list(leader.store.view.tasks()), random.Random(1))
        agents.messages = agents.bytes = agents.receipts = 0
        began = time.process_time()
        for _ in range(round(size.seconds * size.changes_per_second)):
            await leader.write(next(changes))
            await time_passes(1 / size.changes_per_second)
        await time_passes(SETTLE_SECONDS)
        return {
            "core": round((time.process_time() - began) / size.seconds, 3),
            "messages_per_s": round(agents.messages / size.seconds),
            "receipts_per_s": round(agents.receipts / size.seconds),
            "bytes_per_message": round(agents.bytes / max(1, agents.messages)),
            **opened,
        }


async def measure(size: Size) -> dict[str, float]:
    without = await allocated_mb(size, has_networks=False)
    peak, memory = (
        more - less for more, less in zip(await allocated_mb(size, has_networks=True), without, strict=True)
    )
    update_costs = await measure_updates(size)
    print(f"{size.endpoints:,} endpoints take {memory:.1f} MB, {peak:.1f} at the peak (aim for 100,000: {AIM_MB})")
    print(
        f"{size.changes_per_second:g} changes a second among {size.agents:,} nodes are "
        f"{update_costs['messages_per_s']} "
        f"messages a second and {update_costs['core']:.1%} of a core (aim: {AIM_CORE:.0%})"
    )
    sizes = {
        "endpoints": size.endpoints,
        "manager_mb": round(memory, 1),
        "peak_mb": round(peak, 1),
        "updates_agents": size.agents,
    }
    return sizes | {f"updates_{name}": value for name, value in update_costs.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--agents", type=int, default=5_000)
    parser.add_argument("--endpoints", type=int, default=100_000)
    parser.add_argument("--nodes-of-a-network", type=int, default=50)
    parser.add_argument("--changes-per-second", type=float, default=10.0)
    parser.add_argument("--seconds", type=float, default=60.0, help="of changes, on the virtual clock")
    size = Size(**vars(parser.parse_args()))
    logging.disable(logging.INFO)
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        print(json.dumps(runner.run(measure(size))))


if __name__ == "__main__":
    main()
