"""`make nemesis`: inject many rounds of faults into real managers, in chunks that each use a fresh cluster.

    python tests/e2e/nemesis.py --rounds 1000 --managers 3 --seed 1
    python tests/e2e/nemesis.py --gray --rounds 17        # half-broken nodes instead: tests/lib/gray

`--jobs` labs run in parallel, each in its own process. Prints a report for each chunk and one JSON object with the
totals at the end. Exits with 1 when a history is not linearizable, after saving it and printing the command that
repeats its plan.
"""

import argparse
import json
import math
import multiprocessing
import os
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from itertools import islice
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))


# isort: split
from lib.gray.run import run_gray_nemesis
from lib.nemesis.run import NemesisOptions, NemesisReport, run_nemesis

MANAGERS_PER_CORE = 3
"""Killed managers must start again within the recovery deadline, and a start is mostly CPU time."""


def main() -> int:
    _clean_up_on_sigterm()
    arguments = _arguments()
    if arguments.gray:
        kinds = arguments.kinds.split(",")
        return run_gray_nemesis(seed=arguments.seed, rounds=arguments.rounds, kinds=kinds, save=arguments.save)
    totals: Counter[str] = Counter()
    brought: Counter[str] = Counter()
    recovery = 0.0
    failed = False
    started = time.monotonic()
    for chunk in _chunks(arguments):
        if isinstance(chunk, str):
            failed = True
            print(chunk, flush=True)
            continue
        print(chunk, flush=True)
        brought += chunk.brought
        totals += Counter(chunk.ends)
        totals["rounds"] += chunk.rounds
        totals["terms"] += chunk.terms
        totals["operations"] += chunk.operations
        totals["acknowledged_writes"] += chunk.acknowledged_writes
        recovery = max(recovery, chunk.recovery_seconds)
    figures = {
        **totals,
        "slowest_recovery_s": round(recovery, 2),
        "seconds": round(time.monotonic() - started),
        "faults": dict(sorted(brought.items())),
    }
    print(json.dumps(figures))
    return 1 if failed else 0


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description="inject faults into real managers and check that their histories are linearizable"
    )
    parser.add_argument("--gray", action="store_true", help="partial failures, which a node must repair or report")
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--managers", type=int, default=3, choices=(3, 5, 7))
    parser.add_argument("--jobs", type=int, help=f"parallel labs (a core for every {MANAGERS_PER_CORE} managers)")
    parser.add_argument("--seed", type=int, default=int(time.time()) % 1_000_000, help="of the first chunk")
    parser.add_argument("--chunk", type=int, default=125, help="rounds before a fresh cluster is made")
    parser.add_argument("--minutes", type=float, default=math.inf, help="begin no other chunk after so long")
    kinds = "kill,stop,cut,full-disk,clock or finer; with --gray: stop,disk,sysctl,link,route,clock,clone or finer"
    parser.add_argument("--kinds", default="", help=f"only these faults: {kinds}")
    parser.add_argument("--no-clocks", action="store_true", help="without libfaketime")
    parser.add_argument("--verbose", action="store_true", help="print each round")
    parser.add_argument("--save", type=Path, default=Path("build/nemesis"), help="where bad histories go")
    arguments = parser.parse_args()
    if arguments.jobs is None:
        cores_per_lab = math.ceil(arguments.managers / MANAGERS_PER_CORE)
        arguments.jobs = max(1, len(os.sched_getaffinity(0)) // cores_per_lab)
    return arguments


Outcome = NemesisReport | str
"""A chunk's report, or why it failed and the command that reproduces it."""


def _chunks(arguments: argparse.Namespace) -> Iterator[Outcome]:
    """Yield the outcome of each chunk as it ends."""
    options = [
        NemesisOptions(
            seed=arguments.seed + number,
            rounds=min(arguments.chunk, arguments.rounds - number * arguments.chunk),
            managers=arguments.managers,
            has_jumping_clocks=not arguments.no_clocks,
            kinds=frozenset(filter(None, arguments.kinds.split(","))),
        )
        for number in range((arguments.rounds + arguments.chunk - 1) // arguments.chunk)
    ]
    # Not forked: gRPC's threads do not survive a fork.
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(arguments.jobs, mp_context=context, initializer=_clean_up_on_sigterm) as pool:

        def begin(number: int) -> set[Future[Outcome]]:
            return {pool.submit(_run_chunk, each, arguments.save, arguments.verbose) for each in islice(rest, number)}

        rest, end = iter(options), time.monotonic() + 60 * arguments.minutes
        running = begin(arguments.jobs)
        while running:
            done, running = wait(running, return_when=FIRST_COMPLETED)
            if time.monotonic() < end:
                running |= begin(len(done))
            yield from (chunk.result() for chunk in done)


def _clean_up_on_sigterm() -> None:
    """Clean up on SIGTERM, which would otherwise end this process at once and leave its lab running."""
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))


def _run_chunk(options: NemesisOptions, save: Path, is_verbose: bool) -> Outcome:
    with tempfile.TemporaryDirectory(prefix="nemesis-") as directory:
        try:
            report = run_nemesis(options, Path(directory), echo=print if is_verbose else lambda _: None)
        except Exception:  # noqa: BLE001 - any failure is reported, with how to reproduce it
            return f"{traceback.format_exc()}\n{_save_failure(Path(directory), save, options)}"
        if report.violation is not None or report.unexpected:
            repeat_hint = _save_failure(Path(directory), save, options)
            return "\n".join([str(report), *report.unexpected, str(report.violation or ""), repeat_hint])
        return report


def _save_failure(directory: Path, save: Path, options: NemesisOptions) -> str:
    """Save the history and the managers' logs of a failed run, and return how to repeat its plan."""
    save.mkdir(parents=True, exist_ok=True)
    for file in (*directory.glob("history-*"), *directory.glob("labs/manager-*.log")):
        (save / file.name).write_text(file.read_text())
    return f"saved in {save}; again: {_repeat_command(options)}"


def _repeat_command(options: NemesisOptions) -> str:
    clocks = "" if options.has_jumping_clocks else " --no-clocks"
    kinds = f" --kinds {','.join(sorted(options.kinds))}" if options.kinds else ""
    return (
        f"python tests/e2e/nemesis.py --seed {options.seed} --rounds {options.rounds} --chunk {options.rounds}"
        f" --managers {options.managers}{kinds}{clocks}"
    )


if __name__ == "__main__":
    sys.exit(main())
