"""Benchmark each feature through each interface that has it, on a small input and on one ten times as large.

    python tests/bench/interfaces.py [--services 20] [--rounds 5] [--only REGEX]

The interfaces are the `pyswarm` command, the blocking Python client, Docker's API and the dashboard's WebSocket. Each
size gets a lab of one node, on which the clients run too. The inputs are multiples of `--services`: see
interfaces_cluster.py. The result of every run is checked.

A time is the median in ms, without the client's start. A command is therefore timed in a process that has run it
before, and `start` is what a new process takes longer. `ratio` is the slowest interface's time over the fastest one's,
and `growth` the largest factor by which an interface is slower on the large input. Prints a table, and as its last
line one JSON object. Needs root.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).parents[1]))

from interfaces_clients import Clients, open_clients, spawn
from interfaces_cluster import Inputs
from interfaces_operations import Cell, Operation, operations
from lib.labs.startup import formed_lab

from pyswarm.deploy.lab import demo

INTERFACES = ("command", "python", "docker", "dashboard")
SCALE = 10
RATIO_MAX = 2
GROWTH_MAX = 13
NOTICEABLE_MS = 20
"""A smaller difference misses no aim."""
CELL_SECONDS = 1.0
"""A cell gets fewer rounds if they take longer than this."""
TIMEOUT_SECONDS = 1800.0

Times = dict[str, float]
"""Milliseconds by interface, and the command's `start`."""


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--services", type=int, default=20, help="in the small input; a stack holds about 250 (20)")
    options.add_argument("--rounds", type=int, default=5)
    options.add_argument("--only", default="", metavar="REGEX", help="the operations to measure (all)")
    options.add_argument("--on-node-with-image", help=argparse.SUPPRESS)
    options.add_argument("--large", action="store_true", help=argparse.SUPPRESS)
    chosen = options.parse_args()
    if chosen.on_node_with_image:
        print(json.dumps(measure(chosen)))
        return
    if os.geteuid() != 0:
        raise SystemExit("interfaces: needs root: the lab makes namespaces, mounts and cgroups")

    small, large = measure_in_lab(*sys.argv[1:]), measure_in_lab(*sys.argv[1:], "--large")
    print(json.dumps(report(small, large)))


def measure_in_lab(*options: str) -> dict[str, Times]:
    with formed_lab(managers=1, workers=0) as lab:
        host, image = lab.host("m1"), demo.push_web_image(lab, "1")
        command = host.command([sys.executable, os.path.abspath(__file__), f"--on-node-with-image={image}", *options])
        output = subprocess.check_output(command, env=host.environment(), timeout=TIMEOUT_SECONDS)
    return dict(json.loads(output.splitlines()[-1]))


def measure(chosen: argparse.Namespace) -> dict[str, Times]:
    """Run on the node. The dashboard's server stays up, as it would while a user has it open."""
    services, results = chosen.services * (SCALE if chosen.large else 1), {}
    with tempfile.TemporaryDirectory() as folder, open_clients(Path(folder)) as clients:
        inputs = Inputs(clients, chosen.on_node_with_image, services, Path(folder))
        for operation in operations(clients, inputs):
            if re.search(chosen.only, operation.name):
                started = time.monotonic()
                results[operation.name] = measure_operation(
                    clients, operation, chosen.rounds, with_start=not chosen.large
                )
                print(f"{services} services: {operation.name}: {time.monotonic() - started:.1f} s", file=sys.stderr)
        results["start"] = clients.start_times()
    return results


def measure_operation(clients: Clients, operation: Operation, rounds: int, *, with_start: bool) -> Times:
    operation.needs()
    times = {}
    if words := operation.command:
        clients.command.run(*words(), may_fail=operation.fails)  # imports its modules
        operation.settle()
        run = partial(clients.command.run, may_fail=operation.fails)
        times["command"] = median_ms(operation, "command", lambda: run(*words()), rounds)
        if with_start:
            run_anew = partial(spawn, "pyswarm", may_fail=operation.fails)
            times["start"] = median_ms(operation, "start", lambda: run_anew(*words()), rounds) - times["command"]

    cells = {"python": operation.python, "docker": operation.docker, "dashboard": operation.dashboard}
    for interface, cell in cells.items():
        if cell is not None:
            times[interface] = median_ms(operation, interface, cell, rounds)
    return times


def median_ms(operation: Operation, interface: str, cell: Cell, rounds: int) -> float:
    seconds: list[float] = []
    while len(seconds) < rounds and sum(seconds) < CELL_SECONDS:
        started = time.monotonic()
        result = cell()
        seconds.append(time.monotonic() - started)

        operation.settle()
        count = operation.count(result)
        assert count == operation.expected, f"{operation.name}, {interface}: got {count} of {operation.expected}"
    return 1000 * median(seconds)


def report(small: Mapping[str, Times], large: Mapping[str, Times]) -> dict[str, float]:
    """Print the table, and return its figures."""
    figures = {}
    headings = "".join(f"{interface:>16}" for interface in INTERFACES)
    print(f"{'ms, small / large':<32}{'start':>6}{headings}{'ratio':>14}{'growth':>8}")
    for name in (name for name in large if name != "start"):
        sizes = small[name], large[name]
        present = [interface for interface in INTERFACES if interface in large[name]]
        spans = [(min(times[each] for each in present), max(times[each] for each in present)) for times in sizes]
        ratios = [worst / best for best, worst in spans]
        growth = max(large[name][each] / small[name][each] for each in present)

        has_gap = any(worst > max(RATIO_MAX * best, best + NOTICEABLE_MS) for best, worst in spans)
        outgrows = any(large[name][each] > GROWTH_MAX * small[name][each] + NOTICEABLE_MS for each in present)
        start = f"{small[name]['start']:.0f}" if "start" in small[name] else ""
        cells = [" / ".join(f"{times[each]:.0f}" for times in sizes) if each in present else "" for each in INTERFACES]
        ratio = " / ".join(f"{each:.1f}" for each in ratios) if len(present) > 1 else ""
        misses = " ".join(["GAP"] * has_gap + ["GROWS"] * outgrows)
        row = f"{name:<32}{start:>6}{''.join(f'{cell:>16}' for cell in cells)}{ratio:>14}{growth:>8.1f}  {misses}"
        print(row.rstrip())

        key = re.sub(r"\W+", "_", name)
        figures |= {f"{key}_{each}_ms": large[name][each] for each in present}
        figures |= {f"{key}_ratio": ratios[-1], f"{key}_growth": growth}

    for client, milliseconds in large["start"].items():
        print(f"start of {client}: {small['start'][client]:.0f} / {milliseconds:.0f} ms")
        figures[f"start_{client}_ms"] = milliseconds
    print(f"the aims are a ratio of at most {RATIO_MAX} (else GAP) and a growth of at most {GROWTH_MAX} (else GROWS)")
    return {key: round(value, 2) for key, value in figures.items()}


if __name__ == "__main__":
    main()
