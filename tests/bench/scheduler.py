"""Benchmark the scheduler with the shapes of SwarmKit's benchmark (manager/core/scheduler/scheduler_test.go).

There are N ready nodes and T services of one pending task each. The time runs from the first decision until a store
watcher has seen the last task assigned: deciding, encoding, the store's checks and indexes, and notifying the watcher.
Consensus is the in-memory group of one, as SwarmKit's benchmark has an in-memory store.

    python tests/bench/scheduler.py            # the table, and one line of JSON at the end
    python tests/bench/scheduler.py --quick    # the small shapes only
    python tests/bench/scheduler.py --alone    # without SwarmKit

Every shape runs several times, each in its own process; the figures are medians. For the shapes that SwarmKit finishes
in under a minute, its own benchmark (scheduler_swarmkit.py) runs after each round, and the ratio is the median of those
pairs. On a busy machine, CPU time is more meaningful than wall time.
"""

import argparse
import asyncio
import gc
import json
import resource
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1]))
sys.path.insert(0, str(Path(__file__).parent))

import scheduler_swarmkit as swarmkit
from lib.managers.strict_failures import StrictFailureLog
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.core.leader.runner import Loop, run_loops
from pyswarm.manager.core.leader.scheduler_loop import SchedulerLoop
from pyswarm.manager.store.changes import Change, Create
from pyswarm.manager.store.gc_tuning import set_up_collector
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState


class Shape(NamedTuple):
    key: str
    nodes: int
    tasks: int
    is_constrained: bool
    rounds: int
    target: str = ""
    peer_benchmark: str = ""


class Result(NamedTuple):
    """Medians over the rounds of one shape, except for the peak memory. The last two are 0 if SwarmKit did not run."""

    seconds: float
    cpu_seconds: float
    peak_mib: float
    peer_seconds: float = 0.0
    ratio: float = 0.0


SHAPES = (
    Shape("p3_1k_nodes_1k_tasks_s", 1_000, 1_000, False, 5, "", "BenchmarkScheduler1kNodes1kTasks"),
    Shape("p3_1k_nodes_10k_tasks_s", 1_000, 10_000, False, 5, "10 times", "BenchmarkScheduler1kNodes10kTasks"),
    Shape("p3_1k_nodes_100k_tasks_s", 1_000, 100_000, False, 3, "10 times", "BenchmarkScheduler1kNodes100kTasks"),
    Shape("p3_5k_nodes_100k_constraints_s", 5_000, 100_000, True, 1),
    Shape("p3_100k_nodes_100k_tasks_s", 100_000, 100_000, False, 1),
    Shape("p3_100k_nodes_1m_tasks_s", 100_000, 1_000_000, False, 1, "120 s"),
)

QUICK = 3
"""How many shapes `--quick` runs."""


async def _load(writer: Writer, changes: list[Change]) -> None:
    for start in range(0, len(changes), 2_000):
        await writer.write(tuple(changes[start : start + 2_000]))


async def _fill(writer: Writer, nodes: int, tasks: int, is_constrained: bool) -> None:
    # Like a cluster that is not being upgraded: during an upgrade, every write is scanned for new features.
    await _load(writer, [Create(a_cluster(version=0))])
    # A third of the nodes has what a quarter of the tasks needs.
    labels = [{"fast": "yes"} if n % 3 == 0 else {} for n in range(nodes)]
    await _load(writer, [Create(a_node(f"n{n:06}", labels=labels[n], version=0)) for n in range(nodes)])
    for start in range(0, tasks, 10_000):
        changes: list[Change] = []
        for number in range(start, min(start + 10_000, tasks)):
            constraints = ("node.labels.fast==yes",) if is_constrained and number % 4 == 0 else ()
            service = a_service(f"s{number:07}", version=0, constraints=constraints)
            task = a_task(f"t{number:07}", service=service, state=TaskState.PENDING, version=0)
            changes += [Create(service), Create(a_revision(service, version=0)), Create(task)]
        await _load(writer, changes)


async def _run(nodes: int, tasks: int, is_constrained: bool) -> tuple[float, float]:
    """Return the wall and CPU seconds from the first decision until the last task is seen assigned."""
    store = Store()
    writer = Writer(SingleNodeConsensus(store), store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
    await _fill(writer, nodes, tasks, is_constrained)
    # Work deferred from filling the store: its fingerprints and its garbage.
    store.digest()
    gc.collect()
    set_up_collector()
    _, commits = store.view_and_watch({"task"}, limit=1_000_000)
    placing = SchedulerLoop(store=store, writer=writer, clock=SYSTEM_CLOCK)
    began, spent = time.perf_counter(), time.process_time()
    assigned = 0
    async with asyncio.TaskGroup() as group:
        scheduler = group.create_task(run_loops([Loop("scheduler", placing.run)], StrictFailureLog()))
        async for commit in commits:
            tasks_seen = [event.object for event in commit.events if isinstance(event.object, Task)]
            assigned += sum(task.state is TaskState.ASSIGNED for task in tasks_seen)
            if assigned == tasks:
                break
        took, spent = time.perf_counter() - began, time.process_time() - spent
        scheduler.cancel()
    _check_spread(store, nodes, tasks, is_constrained)
    return took, spent


def _check_spread(store: Store, nodes: int, tasks: int, is_constrained: bool) -> None:
    """A fast answer must be the right one: no node has more than one task above the mean."""
    counts = [len(store.view.tasks_of_node(node.id)) for node in store.view.nodes()]
    assert sum(counts) == tasks
    assert is_constrained or max(counts) - min(counts) <= 1, (min(counts), max(counts))


def _measure(shape: Shape, *, with_peer: bool) -> Result:
    """Run a shape's rounds, each in a fresh process, alternating with SwarmKit's."""
    runs, peer_runs = [], []
    for _ in range(shape.rounds):
        command = [sys.executable, __file__, "--one", json.dumps(shape[:4])]
        runs.append(json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout))
        if with_peer and shape.peer_benchmark:
            peer_runs.append(swarmkit.run_seconds(shape.peer_benchmark))
    seconds, spent, mib = zip(*runs, strict=True)
    result = Result(statistics.median(seconds), statistics.median(spent), max(mib))
    if not peer_runs:
        return result
    ratios = [theirs / ours for ours, theirs in zip(seconds, peer_runs, strict=True)]
    return result._replace(peer_seconds=statistics.median(peer_runs), ratio=statistics.median(ratios))


def _row(shape: Shape, result: Result) -> str:
    ours = f"{result.seconds:9.2f} {result.cpu_seconds:9.2f} {shape.tasks / result.seconds:9.0f} {result.peak_mib:7.0f}"
    peer = f"{result.peer_seconds:9.2f} {result.ratio:6.1f}" if result.ratio else f"{'-':>9} {'-':>6}"
    note = "(with constraints)" if shape.is_constrained else shape.target
    return f"{shape.nodes:8} {shape.tasks:10} {ours} {peer}  {note}"


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--quick", action="store_true", help="only the small shapes")
    options.add_argument("--only", help="one shape, by its key")
    options.add_argument("--alone", action="store_true", help="do not build and run SwarmKit's benchmark")
    options.add_argument("--one", help=argparse.SUPPRESS)
    chosen = options.parse_args()
    if chosen.one:
        _, nodes, tasks, is_constrained = json.loads(chosen.one)
        seconds, spent = asyncio.run(_run(nodes, tasks, is_constrained))
        print(json.dumps([seconds, spent, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024]))
        return
    if not chosen.alone:
        swarmkit.build()
    figures: dict[str, float] = {}
    peak = 0.0
    print(f"{'nodes':>8} {'tasks':>10} {'seconds':>9} {'of CPU':>9} {'tasks/s':>9} {'MiB':>7}  SwarmKit  ratio  target")
    for shape in SHAPES[:QUICK] if chosen.quick else SHAPES:
        if chosen.only not in (None, shape.key):
            continue
        result = _measure(shape, with_peer=not chosen.alone)
        figures[shape.key] = round(result.seconds, 3)
        if result.ratio:
            figures[f"{shape.key.removesuffix('_s')}_vs_swarmkit"] = round(result.ratio, 1)
        peak = max(peak, result.peak_mib)
        print(_row(shape, result), flush=True)
    figures["p3_peak_rss_mib"] = round(peak)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
