"""Benchmark the speed and memory use of reading a task's log from another node, and of searching it.

    python tests/bench/logs.py [--mb 100] [--search-mb 1000]

Uses a lab of one manager and one worker. The task writes lines of 100 bytes on the worker, and `pyswarm service logs`
reads them on the manager: in full, the same amount as a tail, and the time to the first output. Prints a table, and as
its last line one JSON object. Needs root.

The search is in the log of a removed service, which has one hit in its middle. Its whole time, and the time to its
first line, are compared with `grep -F` on the same files in the same run. An empty time range gives the fixed cost.
"""

import argparse
import json
import os
import sys
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.labs.startup import formed_lab

from pyswarm.deploy.lab import demo
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.paths import NodePaths

TARGET_MB_PER_S = 50
LINE = "x" * 99
ACCESS_LINE = "10.0.3.17 - - GET /api/orders/48213/items.json HTTP/1.1 200 5123 Mozilla/5.0 request_id=9f2c41d7e6b0"
NEEDLE = "ConnectionRefusedError"
SEARCH_ROUNDS = 5
TIMEOUT_SECONDS = 600.0

READ = """
import json, resource, subprocess, sys, time
began = time.monotonic()
reader = subprocess.Popen(sys.argv[1:], stdout=subprocess.PIPE)
size, first = 0, None
while data := reader.stdout.read1(1 << 20):
    first = first or time.monotonic() - began
    size += len(data)
seconds = time.monotonic() - began
used = resource.getrusage(resource.RUSAGE_CHILDREN) if reader.wait() == 0 else None
cpu = used.ru_utime + used.ru_stime
print(json.dumps({"bytes": size, "first": first, "seconds": seconds, "client_kb": used.ru_maxrss, "cpu": cpu}))
"""

USAGE = """
import json, os, sys
from pathlib import Path
pid = json.loads(Path(f"{os.environ['PYSWARM_ROOT']}/run/pyswarm/{sys.argv[1]}.pid").read_text())["pid"]
peak = Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]
ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
print(int(peak) / 1024, sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK"))
"""


def usage(host: LabHost, daemon: str) -> tuple[float, float]:
    """Return the peak memory in MB and the CPU seconds of a daemon on a host."""
    peak, cpu = host.run(sys.executable, "-c", USAGE, daemon).stdout.split()
    return float(peak), float(cpu)


def timed(host: LabHost, *words: str) -> dict[str, float]:
    done = host.run(sys.executable, "-c", READ, *words, timeout_seconds=TIMEOUT_SECONDS)
    return dict(json.loads(done.stdout))


def write(lab: Lab, image: str, name: str, script: str) -> None:
    """Have a task on the worker write its log, and wait until it has ended."""
    lab.manager_command(
        "service", "create", "-d", "--name", name, "--constraint", "node.role==worker",
        "--restart-condition", "none", "--log-opt", "max-size=-1",
        "--entrypoint", "/bin/sh", image, "-c", script,
        timeout_seconds=TIMEOUT_SECONDS,
    )  # fmt: skip
    lab.wait_until(
        lambda: "Complete" in lab.manager_command("service", "ps", name, "--format", "{{.CurrentState}}"),
        "the log to be written",
        timeout_seconds=TIMEOUT_SECONDS,
    )


def measure(lab: Lab, megabytes: int) -> dict[str, float]:
    image = demo.push_web_image(lab, "1")
    daemons = {
        "runtime": (lab.host("w1"), "pyswarm-runtime"),
        "worker": (lab.host("w1"), "pyswarm-worker"),
        "manager": (lab.host("m1"), "pyswarm-manager"),
    }
    figures: dict[str, float] = {}
    print("speed from the first byte on; memory and processor time of each process on the way")
    for size in (megabytes // 5, megabytes):
        name, lines = f"log{size}", size * 10_000
        write(lab, image, name, f"yes {LINE} | head -n {lines}")
        for what, words in (("all", ()), ("tail", ("--tail", str(lines)))):
            before = {key: usage(*daemon)[1] for key, daemon in daemons.items()}
            result = timed(lab.host("m1"), "pyswarm", "service", "logs", "--raw", *words, name)
            assert result["bytes"] == lines * 100, result
            after = {key: usage(*daemon) for key, daemon in daemons.items()}
            speed = size / (result["seconds"] - result["first"])
            costs = {key: (peak, cpu - before[key]) for key, (peak, cpu) in after.items()}
            costs["client"] = result["client_kb"] / 1024, result["cpu"]
            cost_summary = ", ".join(
                f"{key} {peak:.0f} MB {1000 * cpu / size:.1f} ms/MB" for key, (peak, cpu) in costs.items()
            )
            print(
                f"{what:>4} of {size} MB: {speed:.0f} MB/s, first after {result['first']:.2f} s; {cost_summary}",
                flush=True,
            )
            figures[f"{what}_{size}_mb_per_s"] = round(speed, 1)
            figures |= {f"{what}_{size}_{key}_mb": round(peak) for key, (peak, _) in costs.items()}
    figures["target_mb_per_s"] = TARGET_MB_PER_S
    return figures


def measure_search(lab: Lab, megabytes: int) -> dict[str, float]:
    half = f"yes {ACCESS_LINE} | head -n {megabytes * 10**6 // (len(ACCESS_LINE) + 1) // 2}"
    write(lab, demo.push_web_image(lab, "1"), "haystack", f"{half}; echo {NEEDLE}; {half}")
    lab.manager_command("service", "rm", "haystack")
    worker = lab.host("w1")
    files = f"{NodePaths(worker.state).log_archive}/*/*.stdout"
    grep = ("sh", "-c", f"exec grep --line-buffered -hsF {NEEDLE} {files}")
    lab.wait_until(
        lambda: worker.run(*grep, check=False).returncode == 0,
        "the log to be archived",
        timeout_seconds=TIMEOUT_SECONDS,
    )

    search = ("pyswarm", "service", "logs", "--raw", "--grep", NEEDLE, "haystack")
    runs: dict[str, list[dict[str, float]]] = {"grep": [], "search": [], "fixed": []}
    for _ in range(SEARCH_ROUNDS):
        runs["grep"].append(timed(worker, *grep))
        runs["search"].append(timed(lab.host("m1"), *search))
        runs["fixed"].append(timed(lab.host("m1"), *search, "--until", "1"))
    assert all(run["bytes"] == len(NEEDLE) + 1 for run in (*runs["grep"], *runs["search"])), runs

    seconds = {name: median(run["seconds"] for run in results) for name, results in runs.items()}
    first = {name: median(run["first"] for run in runs[name]) for name in ("grep", "search")}
    figures = {
        "grep_seconds": seconds["grep"],
        "search_seconds": seconds["search"],
        "search_fixed_seconds": seconds["fixed"],
        "search_speed_to_grep": seconds["grep"] / seconds["search"],
        "scan_speed_to_grep": seconds["grep"] / max(seconds["search"] - seconds["fixed"], 0.001),
        "search_first_line_seconds": first["search"],
        "first_line_time_to_grep": first["search"] / first["grep"],
    }
    print(f"search in {megabytes} MB; the aims are half of grep's speed, and a first line within 1 s among 1 GB")
    for name, value in figures.items():
        print(f"{name:>26}: {value:.2f}", flush=True)
    return {name: round(value, 3) for name, value in figures.items()}


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--mb", type=int, default=100, help="the larger of the two logs (100)")
    options.add_argument("--search-mb", type=int, default=1000, help="the log to search; the disk needs 20 times that")
    chosen = options.parse_args()
    if os.geteuid() != 0:
        raise SystemExit("logs: needs root: the lab makes namespaces, mounts and cgroups")
    with formed_lab(managers=1, workers=1) as lab:
        figures = measure(lab, chosen.mb) | measure_search(lab, chosen.search_mb)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
