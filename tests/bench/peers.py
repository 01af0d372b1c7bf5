"""Benchmark pyswarm against Nomad and Kubernetes. Needs root, and micromamba to install them.

    python tests/bench/peers.py [--sides pyswarm,nomad] [--rows placement,footprint] [--replicas 1000,10000]

With three servers and simulated nodes:
- placement: from submitting a service until all its replicas have a node.
- footprint: the servers' memory (PSS) and CPU time, idle and with the largest service.

With one server and real workers, against Nomad only:
- start: from submitting a service until all its replicas run on one worker.
- loss: from a worker's power cut until its tasks run on another, and how many tasks a pause of 3 s moves.

`nomad-tuned` notices a lost node as soon as pyswarm does; it has only the rows that this changes. Each measurement has
a new cluster, in namespaces without a route out. docs/reference/performance.md says how the sides differ. Prints a
table, and as its last line one JSON object. A ratio is the peer's figure over pyswarm's: above 1, pyswarm is ahead.
"""

import argparse
import asyncio
import importlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.scale.managers import cpu_seconds
from peers_interface import ControlPlane, RealCluster, directory_prefix, lab_name, nomad_cgroup, poll_until

from pyswarm.common.heartbeat_timing import BLIP_SECONDS
from pyswarm.deploy.lab.cgroups import remove_cgroup_tree
from pyswarm.deploy.lab.process import only_child

ROWS = ("placement", "footprint", "start", "loss")
ROWS_OF_SIDE = {
    "pyswarm": ROWS,
    "nomad": ROWS,
    "nomad-tuned": ("footprint", "loss"),
    "kubernetes": ("placement", "footprint"),
}
LOSS_REPLICAS = 4
SETUP_SECONDS = 180.0
"""What a measurement may take beyond `--deadline` before it is killed."""

# The shell is the namespace's first process, and reaps orphans. The namespace also ends if this program is killed.
ISOLATE = (
    "setpriv", "--pdeathsig", "KILL", "unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "--net",
    "sh", "-c", 'ip link set lo up && "$@"; exit $?', "sh",
)  # fmt: skip

Figures = dict[str, float | str]
"""By name. Text takes the place of a figure that could not be measured."""


def main() -> int:
    options = parse_options()
    if options.inside:
        asyncio.run(measure_and_exit(options))
    if os.geteuid() != 0:
        raise SystemExit("peers: needs root: it makes namespaces, mounts and cgroups")
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    results: dict[str, Figures] = {side: {} for side in options.sides}
    failures = []
    for side, figures in results.items():
        for measurement, replicas in measurements(side, options):
            print(f"{side}: {measurement} {replicas or ''}", flush=True)
            if not (install(side) and run_isolated(side, measurement, replicas, options, figures)):
                failures.append(f"{side}: {measurement} {replicas or ''}".strip())
    print_table(results)
    for failure in failures:
        print(f"failed: {failure}")
    print(json.dumps(flatten(results) | {"failures": failures}))
    return bool(failures)


def parse_options() -> argparse.Namespace:
    def names(text: str) -> list[str]:
        return text.split(",")

    def numbers(text: str) -> list[int]:
        return [int(number) for number in text.split(",")]

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--sides", type=names, default=",".join(ROWS_OF_SIDE), help="(%(default)s)")
    add("--rows", type=names, default=",".join(ROWS), help="(%(default)s)")
    # Nomad's cost for a replica grows with the tasks on a node: on 100 nodes, 10,000 replicas take it far longer.
    add("--nodes", type=int, default=500, help="simulated, each with capacity for 160 replicas (%(default)s)")
    add("--replicas", type=numbers, default="1000,10000", help="to place (%(default)s)")
    add("--start-replicas", type=numbers, default="1,50", help="to start (%(default)s)")
    add("--rounds", type=int, default=3, help="of start and loss, whose figures are medians (%(default)s)")
    add("--rest", type=float, default=10.0, help="seconds over which CPU time is measured (%(default)s)")
    add("--deadline", type=float, default=180.0, help="seconds for one placement (%(default)s)")
    add("--inside", nargs=4, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := (set(options.sides) - set(ROWS_OF_SIDE)) | (set(options.rows) - set(ROWS)):
        parser.error(f"unknown side or row: {', '.join(sorted(unknown))}")
    return options


def measurements(side: str, options: argparse.Namespace) -> Iterator[tuple[str, int]]:
    """Yield what to measure on each new cluster of a side, with the number of replicas to place."""
    rows = [row for row in ROWS_OF_SIDE[side] if row in options.rows]
    *smaller, largest = sorted(options.replicas)
    if "placement" in rows:
        yield from (("placement", replicas) for replicas in smaller)
    if "footprint" in rows:
        yield "footprint", largest if "placement" in ROWS_OF_SIDE[side] else 0
    elif "placement" in rows:
        yield "placement", largest
    yield from ((row, 0) for row in rows if row in ("start", "loss"))


def side_class(side: str, kind: str) -> Any:
    """Return a side's CONTROL_PLANE or REAL_CLUSTER. Those of `nomad-tuned` have the suffix _TUNED in peers_nomad."""
    module, *variant = side.split("-")
    return getattr(importlib.import_module(f"peers_{module}"), "_".join([kind, *variant]).upper())


def install(side: str) -> bool:
    try:
        return side_class(side, "CONTROL_PLANE").install()
    except (OSError, RuntimeError, subprocess.CalledProcessError) as error:
        print(f"failed to install {side}: {error}")
        return False


def run_isolated(side: str, measurement: str, replicas: int, options: argparse.Namespace, figures: Figures) -> bool:
    """Run one measurement in new namespaces, add its results to `figures`, and return whether it ran to its end."""
    with tempfile.TemporaryDirectory(prefix=directory_prefix()) as temporary:
        directory = Path(temporary)
        inside = ["--inside", side, measurement, str(replicas), temporary]
        process = subprocess.Popen([*ISOLATE, sys.executable, *sys.argv, *inside], start_new_session=True)
        try:
            process.wait(options.deadline + SETUP_SECONDS * max(1, options.rounds / 3))
        except subprocess.TimeoutExpired as error:
            print(f"not done after {error.timeout:g} s")
        finally:
            if process.poll() is None:
                # `unshare` ends after its child, and that one only after every process of its namespace.
                os.kill(only_child(process.pid), signal.SIGKILL)
                process.wait()
            for cgroup in (f"pyswarm-lab/{lab_name(directory)}", nomad_cgroup(directory)):
                remove_cgroup_tree(cgroup)
        with suppress(FileNotFoundError):  # it failed before its first figure
            for line in (directory / "figures").read_text().splitlines():
                figures.update(json.loads(line))
        if process.returncode:
            for log in sorted(directory.rglob("*.log")):
                if text := log.read_text(errors="replace"):
                    print(f"--- {log.relative_to(directory)}\n{text[-1000:]}")
        return process.returncode == 0


def flatten(results: dict[str, Figures]) -> Figures:
    flat: Figures = {}
    for side, figures in results.items():
        for name, figure in figures.items():
            flat[f"{name}_{side}"] = figure
            if side != "pyswarm" and (value := ratio(results, side, name)) is not None:
                flat[f"{name}_{side}_ratio"] = value
    return flat


def ratio(results: dict[str, Figures], side: str, name: str) -> float | None:
    theirs, ours = results[side].get(name), results.get("pyswarm", {}).get(name)
    return round(theirs / ours, 2) if isinstance(theirs, float) and isinstance(ours, float) and ours else None


def print_table(results: dict[str, Figures]) -> None:
    print(f"\n{'figure (ratio)':28}" + "".join(f"{side:>24}" for side in results))
    for name in dict.fromkeys(name for figures in results.values() for name in figures):
        cells = []
        for side, figures in results.items():
            value = None if side == "pyswarm" else ratio(results, side, name)
            cells.append(f"{figures.get(name, '')}" + ("" if value is None else f" ({value:g})"))
        print(f"{name:28}" + "".join(f"{cell:>24}" for cell in cells))


# -- inside the namespaces


async def measure_and_exit(options: argparse.Namespace) -> None:
    """Exit without stopping anything: the kernel ends the namespace's other processes."""
    side, measurement, replicas, directory = options.inside
    is_real = measurement in ("start", "loss")
    try:
        cluster = side_class(side, "REAL_CLUSTER" if is_real else "CONTROL_PLANE")(Path(directory))
        if is_real:
            await (measure_start if measurement == "start" else measure_loss)(cluster, options)
        else:
            await measure_placement(cluster, int(replicas), options, has_footprint=measurement == "footprint")
    except Exception:  # noqa: BLE001
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def record(directory: Path, name: str, figure: float | str) -> None:
    """Save a figure at once, so that a later failure does not lose it."""
    figure = round(figure, 3) if isinstance(figure, float) else figure
    print(f"    {name}: {figure}", flush=True)
    with (directory / "figures").open("a") as file:
        print(json.dumps({name: figure}), file=file)


async def measure_placement(
    plane: ControlPlane, replicas: int, options: argparse.Namespace, *, has_footprint: bool
) -> None:
    await plane.start()
    await plane.add_nodes(options.nodes)
    await plane.place("warm-up", 1)
    if has_footprint:
        await measure_footprint(plane, "idle", options.rest)
    if not replicas:
        return
    began, cpu_before = time.monotonic(), total_cpu_seconds(plane)
    try:
        await asyncio.wait_for(plane.place("bench", replicas), options.deadline)
    except TimeoutError:
        record(plane.directory, f"place_{replicas}_s", f"not done after {options.deadline:g} s")
        return
    seconds, cpu = time.monotonic() - began, total_cpu_seconds(plane) - cpu_before
    if has_footprint:
        # Before `verify`, whose list of all tasks would add to the memory.
        await measure_footprint(plane, f"with_{replicas}", options.rest)
    await plane.verify("bench", replicas)
    record(plane.directory, f"place_{replicas}_s", seconds)
    record(plane.directory, f"place_{replicas}_cpu_s", cpu)


async def measure_footprint(plane: ControlPlane, state: str, seconds: float) -> None:
    await asyncio.sleep(seconds / 2)  # followers and garbage collectors catch up
    before = total_cpu_seconds(plane)
    await asyncio.sleep(seconds)
    record(plane.directory, f"{state}_cpu_percent", 100 * (total_cpu_seconds(plane) - before) / seconds)
    if plane.has_memory_figure:
        record(plane.directory, f"{state}_mib", round(sum(map(pss_mib, plane.pids())), 1))


def total_cpu_seconds(plane: ControlPlane) -> float:
    return sum(map(cpu_seconds, plane.pids()))


def pss_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0]) / 1024


async def measure_start(cluster: RealCluster, options: argparse.Namespace) -> None:
    await cluster.start(workers=1)
    await cluster.run("warm-up", 1)
    await cluster.remove("warm-up")
    for replicas in options.start_replicas:
        seconds = []
        for number in range(options.rounds):
            name, began = f"bench-{replicas}-{number}", time.monotonic()
            await cluster.run(name, replicas)
            seconds.append(time.monotonic() - began)
            await cluster.remove(name)
        record(cluster.directory, f"start_{replicas}_s", statistics.median(seconds))


async def measure_loss(cluster: RealCluster, options: argparse.Namespace) -> None:
    await cluster.start(workers=2)
    await cluster.run("bench", LOSS_REPLICAS)
    seconds = []
    for _ in range(options.rounds):
        worker, began = busiest_worker(await cluster.running_tasks("bench")), time.monotonic()
        cluster.power_off(worker)
        await poll_until(partial(all_run_elsewhere, cluster, worker))
        seconds.append(time.monotonic() - began)
        await cluster.power_on(worker)
    record(cluster.directory, "replace_lost_s", statistics.median(seconds))
    # Last, because pyswarm waits longer for a node that has been late.
    before = await cluster.running_tasks("bench")
    for signal_name in ("STOP", "CONT"):
        cluster.signal_agent(busiest_worker(before), signal_name)
        await asyncio.sleep(BLIP_SECONDS)
    record(cluster.directory, "moved_by_pause", len(before.keys() - await cluster.running_tasks("bench")))


async def all_run_elsewhere(cluster: RealCluster, worker: str) -> bool:
    tasks = await cluster.running_tasks("bench")
    return len(tasks) == LOSS_REPLICAS and worker not in tasks.values()


def busiest_worker(tasks: dict[str, str]) -> str:
    return Counter(tasks.values()).most_common(1)[0][0]


if __name__ == "__main__":
    sys.exit(main())
