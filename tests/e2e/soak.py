"""`make test-soak`: a year of a cluster's life in about an hour. After the warm-up, nothing may grow.

The newest whole backup of the cluster may be 20 real minutes old, or 8 with --short, which needs `--only backups`.

    python tests/e2e/soak.py
    python tests/e2e/soak.py --short --only deploys streams
    python tests/e2e/soak.py --judge build/soak/full/samples.jsonl   # also during a run, or after a crash

Prints a line for each cycle, a table, and the totals as JSON. tests/lib/soak describes what is checked.
"""

import argparse
import math
import os
import sys
import traceback
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))


# isort: split
from lib.labs.lab_janitor import guarded_folder
from lib.soak.clock import SteppedClock
from lib.soak.isolation import interrupt_once, run_isolated
from lib.soak.journal import read_journal
from lib.soak.profiles import FULL, SHORT
from lib.soak.removed_fixes import REMOVED_FIXES
from lib.soak.report import report
from lib.soak.run import JOURNAL, NAMES, run_soak


def main() -> int:
    arguments = _arguments()
    if arguments.judge:
        return _judge(arguments.judge, is_verbose=arguments.verbose)
    profile = SHORT if arguments.short else FULL
    profile = replace(profile, cycles=arguments.cycles or profile.cycles).scaled(arguments.size)
    save = (arguments.save or Path("build/soak", profile.name)).absolute()
    if arguments.isolated_in:
        interrupt_once()
        names = arguments.only or [name for name in NAMES if name not in profile.skipped_workloads]
        options = {"without_fix": arguments.without_fix, "minutes": arguments.minutes}
        run_soak(arguments.isolated_in, profile, names=names, save=save, **options)
        return 0
    save.mkdir(parents=True, exist_ok=True)
    (save / JOURNAL).write_text("")
    with guarded_folder() as folder:
        clock = SteppedClock(folder / "clock")
        clock.create()
        status = run_isolated([sys.executable, *sys.argv, f"--isolated-in={folder}"], clock.environment())
    print(f"The samples and the hosts' logs are in {save}.")
    return _judge(save / JOURNAL, is_verbose=arguments.verbose) or int(status != 0)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="check that nothing grows during a year of a cluster's life")
    parser.add_argument("--short", action="store_true", help="one host, for two minutes")
    parser.add_argument("--cycles", type=int, help=f"default {FULL.cycles}, or {SHORT.cycles} with --short")
    parser.add_argument("--size", type=float, default=1.0, help="a factor for the operations in each cycle")
    parser.add_argument("--minutes", type=float, default=math.inf, help="start no cycle after this time")
    parser.add_argument("--only", nargs="+", choices=NAMES, metavar="WORKLOAD", help=", ".join(NAMES))
    parser.add_argument("--without-fix", nargs="+", default=(), choices=REMOVED_FIXES, help="put known leaks back")
    parser.add_argument("--save", type=Path, help="for samples and logs; default build/soak/full or build/soak/short")
    parser.add_argument("--judge", type=Path, metavar="FILE", help="run nothing, and judge these samples")
    parser.add_argument("--verbose", action="store_true", help="list every series")
    parser.add_argument("--isolated-in", type=Path, help=argparse.SUPPRESS)
    return parser.parse_args()


def _judge(journal: Path, *, is_verbose: bool) -> int:
    text, has_passed = report(read_journal(journal), is_verbose=is_verbose)
    print(text)
    return int(not has_passed)


if __name__ == "__main__":
    try:
        status = main()
    except (Exception, KeyboardInterrupt):  # noqa: BLE001 - printed
        traceback.print_exc()
        status = 1
    sys.stdout.flush()
    os._exit(status)  # a workload's thread may still wait for a host
