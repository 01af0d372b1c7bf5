"""Measure the CPU time in which the leader answers `pyswarm why --without`, for 100 nodes and 10,000 tasks.

It also counts the nodes that a search for single points of failure checks within its time limit, in CPU time.
"""

import gc
import json
import statistics
import sys
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.managers.features import FEATURES
from lib.shapes.parts import nodes, replicas, snapshot_of
from lib.specs.builders import GIB, FakeClock, a_revision, a_service

from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.api.control.node_loss import node_loss_report
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.v1 import control_pb2 as pb

NODES, TASKS, RUNS = 100, 10_000, 5
SHAPES = ((1, 150), (100, 150), (1_000, 150), (10_000, 150), (10_000, 101), (10_000, 100))
"""The number of services, and of tasks that fit on a node."""


class CpuClock(FakeClock):
    def monotonic(self) -> float:
        return time.process_time()


def main() -> None:
    slowest = 0.0
    for services, capacity in SHAPES:
        snapshot = cluster(services, capacity)
        gc.freeze()
        seconds = statistics.median(ask(snapshot, nodes=[node.id])[0] for node in nodes(RUNS))
        survey_seconds, report = ask(snapshot, each=True)
        print(
            f"{services:6} services, room for {capacity} tasks a node: one node in {seconds:.2f} s, "
            f"{NODES - report.unchecked_nodes} nodes in {survey_seconds:.2f} s",
            flush=True,
        )
        slowest = max(slowest, seconds)
    print(json.dumps({"node_loss_cpu_seconds": round(slowest, 3)}))


def cluster(service_count: int, capacity: int) -> Snapshot:
    places, size = nodes(NODES, memory_bytes=capacity * GIB), TASKS // service_count
    services = [a_service(f"s{n:05}", replicas=size, reserve_memory_bytes=GIB) for n in range(service_count)]
    tasks = (replicas(service, size, places[n * size % NODES :][:size]) for n, service in enumerate(services))
    return snapshot_of(places, services, map(a_revision, services), *tasks)


def ask(snapshot: Snapshot, **fields: Any) -> tuple[float, pb.NodeLossReport]:
    started = time.process_time()
    report = node_loss_report(snapshot, pb.ExplainNodeLossRequest(**fields), {}, CpuClock(), UNRESTRICTED, FEATURES)
    return time.process_time() - started, report


if __name__ == "__main__":
    main()
