"""Benchmark the first minute with pyswarm: from a fresh clone, or from no lab, until the example answers.

    python tests/bench/lab.py [--rounds 3]

Each round clones this repository's HEAD, and times what `make lab UPLINK=no` does there: `make xterm`, which builds the
clone first, and `pyswarm lab up` for a sealed lab of five hosts. That lab has a name of its own, so the user's lab is
left alone. The round then times `lab up` for the running lab, after `lab stop`, and after `lab down`.

The Debian packages are installed already, and pip and npm use their caches. There is no peer. Prints a table of
medians, and as its last line one JSON object. Needs root.
"""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TITLES = {
    "build": "building a fresh clone",
    "fresh_clone": "that, and its first lab",
    "new_lab": "a new lab",
    "stopped_lab": "a stopped lab",
    "running_lab": "a running lab",
}
AIM_SECONDS = {"fresh_clone": 25, "new_lab": 8}
TIMEOUT_SECONDS = 600


def measure_round(clone: Path) -> dict[str, float]:
    timed("git", "clone", "--quiet", ROOT, clone)
    seconds = {"build": timed("make", "--no-print-directory", "-C", clone, "xterm")}

    def lab(*arguments: str) -> float:
        return timed(clone / ".venv/bin/pyswarm", "lab", *arguments, "--name", f"bench{os.getpid():x}")

    try:
        seconds["fresh_clone"] = seconds["build"] + lab("up", "--no-uplink")
        seconds["running_lab"] = lab("up")
        lab("stop")
        seconds["stopped_lab"] = lab("up")
        lab("down", "--yes")
        seconds["new_lab"] = lab("up", "--no-uplink")
    finally:
        lab("down", "--yes", "--if-exists")
    return seconds


def timed(*command: str | Path) -> float:
    """Return the seconds that the command took. It does not inherit the variables of a make that runs the benchmark."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("MAKE")}
    os.sync()  # no step should wait for an earlier one's dirty pages
    began = time.monotonic()
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True, timeout=TIMEOUT_SECONDS)
    return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="clones (3)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if os.geteuid() != 0:
        raise SystemExit("lab: needs root: the lab makes namespaces, mounts and cgroups")

    rounds = []
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory(prefix="pyswarm-bench-", dir="/var/tmp") as folder:
            rounds.append(measure_round(Path(folder, "pyswarm")))

    medians = {name: statistics.median(seconds[name] for seconds in rounds) for name in TITLES}
    print(f"\n{'':<26}{'seconds':>8}")
    for name, median in medians.items():
        aim = AIM_SECONDS.get(name)
        verdict = f"  {'meets' if median <= aim else 'misses'} the aim of {aim} s" if aim else ""
        print(f"{TITLES[name]:<26}{median:>8.1f}{verdict}")
    print(json.dumps({f"{name}_seconds": round(median, 1) for name, median in medians.items()}))


if __name__ == "__main__":
    main()
