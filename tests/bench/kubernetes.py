"""Benchmark the translation of Kubernetes manifests, from text to validated specs.

    python tests/bench/kubernetes.py [--rounds 3] [--applications DIRECTORY]

Times 1,000 and 10,000 generated objects, and PyYAML's C loader on the same text for comparison. With a directory, it
instead translates each YAML or JSON file in it as one application, and prints why those that are refused are refused.
Prints a table, and as its last line one JSON object.
"""

import argparse
import json
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

import yaml
from lib.kubernetes.manifests import generated_manifests, parse_manifests

from pyswarm.proto.errors import InvalidStackFile

SIZES = (1_000, 10_000)
SECONDS_MAX = 2.0
GROWTH_MAX = 13.0
NEEDS_API = "needs the Kubernetes API"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="the fastest round counts")
    parser.add_argument("--applications", type=Path, metavar="DIRECTORY")
    parser.add_argument("--no-aims", action="store_true", help="exit with 0 even if a figure misses its aim")
    options = parser.parse_args()
    if options.applications is None:
        meets_aims = measure_speed(options.rounds)
        return 0 if meets_aims or options.no_aims else 1
    files = sorted(file for file in options.applications.glob("*") if file.suffix in (".yaml", ".yml", ".json"))
    if not files:
        parser.error(f"{options.applications} has no YAML or JSON file")
    count_accepted(files)
    return 0


def measure_speed(rounds: int) -> bool:
    """Return whether the figures meet their aims."""
    seconds, ratios = [], []
    print(f"{'objects':>8} {'to specs':>10} {'PyYAML':>10} {'ratio':>6}")
    for size in SIZES:
        text = generated_manifests(size)
        ours, loader = fastest(partial(parse_manifests, text), rounds), fastest(partial(load, text), rounds)
        seconds.append(ours)
        ratios.append(ours / loader)
        print(f"{size:>8,} {ours:>8.2f} s {loader:>8.2f} s {ours / loader:>6.2f}")
    growth = seconds[1] / seconds[0]
    print(f"aims: under {SECONDS_MAX:g} s for {SIZES[0]:,}; growth at most {GROWTH_MAX:g} times, measured {growth:.1f}")
    figures = {"seconds_1000": seconds[0], "seconds_10000": seconds[1], "growth": growth, "pyyaml_ratio": ratios[0]}
    print(json.dumps({name: round(figure, 3) for name, figure in figures.items()}))
    return seconds[0] < SECONDS_MAX and growth <= GROWTH_MAX


def load(text: str) -> object:
    return list(yaml.load_all(text, yaml.CSafeLoader))


def fastest(work: Callable[[], object], rounds: int) -> float:
    """Return the least CPU time of the rounds, in seconds."""
    times = []
    for _ in range(rounds):
        began = time.process_time()
        work()
        times.append(time.process_time() - began)
    return min(times)


def count_accepted(files: list[Path]) -> None:
    accepted = need_api = 0
    for file in files:
        try:
            parse_manifests(file.read_text(errors="replace"))
            accepted += 1
        except InvalidStackFile as error:
            reasons = error.message.replace("app.yaml:", "line ").splitlines()
            api_reasons = [reason for reason in reasons if NEEDS_API in reason]
            need_api += bool(api_reasons)
            print(file.name, *(api_reasons[:1] or reasons[:5]), sep="\n    ")
    refused = len(files) - accepted - need_api
    print(
        f"{len(files)} applications: {accepted} accepted, {need_api} need the Kubernetes API, {refused} other refusals"
    )
    print(json.dumps({"applications": len(files), "accepted": accepted, "need_api": need_api, "refused": refused}))


if __name__ == "__main__":
    sys.exit(main())
