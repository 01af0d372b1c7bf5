"""`make test-lifecycle`: seeded sequences of commands and faults on labs, each with a site that must keep its data.

    python tests/e2e/lifecycle.py --seeds 25 --steps 40
    python tests/e2e/lifecycle.py --seed 7 --steps 12      # repeat a failure

Prints a line for each seed, and the totals as JSON. tests/lib/lifecycle describes what is checked.
"""

import argparse
import json
import multiprocessing
import os
import signal
import sys
import time
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))


# isort: split
from lib.lifecycle.plan import ACTIONS, NETWORKS, plan_of
from lib.lifecycle.removed_fixes import REMOVED_FIXES
from lib.lifecycle.run import Report, run_plan


def main() -> int:
    _clean_up_on_sigterm()
    arguments, began, reports = _arguments(), time.monotonic(), list[Report]()
    seeds = arguments.seed or range(arguments.first, arguments.first + arguments.seeds)
    try:
        plans = [plan_of(seed, arguments.steps, only=arguments.only, network=arguments.network) for seed in seeds]
    except ValueError as error:
        sys.exit(str(error))
    # Not forked: gRPC's threads do not survive a fork.
    with multiprocessing.get_context("spawn").Pool(min(arguments.jobs, len(plans)) or 1, _clean_up_on_sigterm) as pool:
        for report in pool.imap_unordered(
            partial(run_plan, save=arguments.save, without_fix=arguments.without_fix), plans
        ):
            reports.append(report)
            print(_summary(report, arguments), flush=True)
    totals = {name: sum(getattr(report, name) for report in reports) for name in ("steps", "rows", "remedies")}
    failures = sum(bool(report.failure) for report in reports)
    print(json.dumps({**totals, "failures": failures, "seconds": round(time.monotonic() - began)}))
    return int(failures > 0)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="check a site through random commands and faults on a lab")
    parser.add_argument("--first", type=int, default=int(time.time()) % 1_000_000, help="the first seed")
    parser.add_argument("--seeds", type=int, default=25, help="each gets a new lab")
    parser.add_argument("--seed", type=int, nargs="+", help="only these seeds")
    parser.add_argument("--steps", type=int, default=40, help="for each seed")
    # A lab that shares its core misses the deadlines of its deploys.
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)), help="parallel labs (one per core)")
    parser.add_argument("--only", nargs="+", default=(), choices=ACTIONS, metavar="ACTION", help=", ".join(ACTIONS))
    parser.add_argument("--network", default="", choices=NETWORKS, help="by default, sites for every fifth seed")
    parser.add_argument("--without-fix", default="", choices=REMOVED_FIXES, help="put a known fault back")
    parser.add_argument("--save", type=Path, default=Path("build/lifecycle"), help="for transcripts and logs")
    return parser.parse_args()


def _summary(report: Report, arguments: argparse.Namespace) -> str:
    plan = report.plan
    line = f"seed {plan.seed} ({plan.storage}, {plan.network}): "
    line += f"{report.steps} steps, {report.rows} rows, {report.remedies} remedies"
    if not report.failure:
        return line
    options = f"--seed {plan.seed} --steps {report.steps + 1} --network {plan.network}"
    options += f" --without-fix {arguments.without_fix}" if arguments.without_fix else ""
    options += f" --only {' '.join(arguments.only)}" if arguments.only else ""
    transcript = arguments.save / str(plan.seed) / "transcript.txt"
    return f"{line}\n  FAILED: {report.failure}\n  see {transcript}; again: make test-lifecycle OPTIONS='{options}'"


def _clean_up_on_sigterm() -> None:
    """SIGTERM would otherwise end this process at once and leave its lab running."""
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))


if __name__ == "__main__":
    sys.exit(main())
