"""Run the whole-cluster simulator on many seeds: `make sim-cluster SEEDS=n SEED=first`.

    python tests/sim/run_cluster.py [--seeds N] [--first SEED] [--processes N] [--digest] [SCENARIO]

One seed in ten, each that ends in 9, overloads the managers; the others have the remaining faults.
With --node-loss, every seed instead compares the prediction of `pyswarm why --without` with the loss itself.
With --replicas, it runs two scenarios. In the first, replicas must keep their data, their room and a version that
works; --history runs it with several history limits, and compares the decisions. In the second, which --defaults runs
alone, nothing may be lost or done twice under default settings. With --releases, a stack must end as one whole release.

Ends with one line of JSON, and exits with 1 when a seed fails. A failing seed prints the violation, the end of its
trace and the command that reproduces it.
"""

import argparse
import json
import os
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from lib.cluster_sim.node_loss import simulate_loss
from lib.cluster_sim.overload import OverloadSimulation
from lib.cluster_sim.releases import ReleaseSimulation
from lib.cluster_sim.replicas.defaults.scenario import DefaultsSimulation
from lib.cluster_sim.replicas.history import compare_history_limits
from lib.cluster_sim.replicas.scenario import ReplicaSimulation
from lib.cluster_sim.simulation import Broken, Report, Simulation, simulate

OVERLOAD_EVERY = 10


def _simulate_faults(seed: int) -> Report:
    return simulate(seed, OverloadSimulation if seed % OVERLOAD_EVERY == OVERLOAD_EVERY - 1 else Simulation)


_simulate_defaults = partial(simulate, kind=DefaultsSimulation)

SCENARIOS = {
    "cluster": [_simulate_faults],
    "node-loss": [simulate_loss],
    "replicas": [partial(simulate, kind=ReplicaSimulation), _simulate_defaults],
    "defaults": [_simulate_defaults],
    "releases": [partial(simulate, kind=ReleaseSimulation)],
    "history": [compare_history_limits],
}


def _outcome(seed: int, *, scenario: str) -> list[Report] | str:
    try:
        return [run(seed) for run in SCENARIOS[scenario]]
    except Broken as broken:
        return str(broken)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--processes", type=int, default=len(os.sched_getaffinity(0)), help="default: one per core")
    parser.add_argument("--digest", action="store_true", help="print a digest of where each seed ended")
    scenario = parser.add_mutually_exclusive_group()
    for name in SCENARIOS:
        scenario.add_argument(f"--{name}", dest="scenario", action="store_const", const=name, default="cluster")
    scenario.add_argument("--overload", action="store_true", help="run only seeds that overload the managers")
    options = parser.parse_args()
    if os.environ.get("PYTHONHASHSEED") != "0":
        # What comes out of a set must not depend on the process: a seed means the same everywhere.
        os.execve(sys.executable, [sys.executable, *sys.argv], {**os.environ, "PYTHONHASHSEED": "0"})
    began = time.monotonic()
    step = OVERLOAD_EVERY if options.overload else 1
    first = options.first - options.first % step + step - 1
    seeds = range(first, first + options.seeds * step, step)
    reports: list[Report] = []
    broken: list[int] = []
    run = partial(_outcome, scenario=options.scenario)
    again = f"make sim-{options.scenario}"
    with ProcessPoolExecutor(options.processes) as pool:
        for seed, outcome in zip(seeds, pool.map(run, seeds, chunksize=5), strict=True):
            if isinstance(outcome, list):
                reports += outcome
                if options.digest:
                    print(seed, *(report.digest for report in outcome))
            else:
                broken.append(seed)
                print(f"{outcome}\nrun it again: {again} SEEDS=1 SEED={seed}\n", flush=True)
    faults = sum((report.faults for report in reports), Counter[str]())
    print("  ".join(f"{name} {count}" for name, count in sorted(faults.items())))
    for name, count in sorted(sum((report.predictions + report.checks for report in reports), Counter[str]()).items()):
        print(f"{count:6} {name}")
    figures = {
        "seeds": options.seeds,
        "broken": broken,
        "faults": faults.total(),
        "placements": sum(report.placements for report in reports),
        "nodes_lost": sum(report.nodes_lost for report in reports),
        "reinstatements": sum(report.reinstatements for report in reports),
        "scheduled_runs": sum(report.scheduled_runs for report in reports),
        "completions": sum(report.completions for report in reports),
        "releases": sum(report.releases for report in reports),
        "timeouts": sum(report.timeouts for report in reports),
        "commits": sum(report.commits for report in reports),
        "virtual_hours": round(sum(report.virtual_seconds - 1000.0 for report in reports) / 3600, 2),
        "seconds": round(time.monotonic() - began, 1),
    }
    print(json.dumps(figures))
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
