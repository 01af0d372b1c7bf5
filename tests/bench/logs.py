"""Benchmark the speed and memory use of reading a task's log from another node, at two sizes.

    python tests/bench/logs.py [--mb 100]

Uses a lab of one manager and one worker. The task writes lines of 100 bytes on the worker, and `pyswarm service logs`
reads them on the manager: in full, the same amount as a tail, and the time to the first output. Prints a table, and as
its last line one JSON object. Needs root.
"""

import argparse
import json
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.labs.startup import formed_lab

from pyswarm.deploy.lab import demo
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost

TARGET_MB_PER_S = 50
LINE = "x" * 99
TIMEOUT_SECONDS = 600.0

READ = """
import json, resource, subprocess, sys, time
began = time.monotonic()
reader = subprocess.Popen(["pyswarm", "service", "logs", *sys.argv[1:]], stdout=subprocess.PIPE)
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


def read(lab: Lab, *words: str) -> dict[str, float]:
    done = lab.host("m1").run(sys.executable, "-c", READ, *words, timeout_seconds=TIMEOUT_SECONDS)
    return dict(json.loads(done.stdout))


def write(lab: Lab, image: str, name: str, lines: int) -> None:
    """Have a task on the worker write its log, and wait until it has ended."""
    lab.manager_command(
        "service", "create", "-d", "--name", name, "--constraint", "node.role==worker",
        "--restart-condition", "none", "--log-opt", "max-size=-1",
        "--entrypoint", "/bin/sh", image, "-c", f"yes {LINE} | head -n {lines}",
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
        write(lab, image, name, lines)
        for what, words in (("all", ()), ("tail", ("--tail", str(lines)))):
            before = {key: usage(*daemon)[1] for key, daemon in daemons.items()}
            result = read(lab, "--raw", *words, name)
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


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--mb", type=int, default=100, help="the larger of the two logs (100)")
    chosen = options.parse_args()
    if os.geteuid() != 0:
        raise SystemExit("logs: needs root: the lab makes namespaces, mounts and cgroups")
    with formed_lab(managers=1, workers=1) as lab:
        figures = measure(lab, chosen.mb)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
