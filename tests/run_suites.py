"""Run a table of suites.toml, and write a report. Suites that have passed on this commit are not run again.

    make release-check [SEED=N] [ONLY='NAME_OR_PATTERN…']
    make test-nightly [ONLY='NAME_OR_PATTERN…'] [OPTIONS='--jobs 2']

Results and logs are in build/suites. Each is stored at once, so the next run continues after any interruption. Inside a
pytest suite, lib/harness/progress_plugin.py does the same for each file. `--list` needs only the standard library.
"""

import argparse
import fnmatch
import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from lib.harness.suite_results import PROGRESS_VARIABLE, Attempt, Results, render_report

TESTS = Path(__file__).resolve().parent
PREPARED = ("build", "dev", "xterm", "test-prerequisites", "long-prerequisites")
"""The targets that were made before this script started. Suites side by side must not install them again."""

_NARROWING = {
    "MAKEFLAGS", "MFLAGS", "MAKELEVEL", "ONLY", "OPTIONS", "TESTS", "PYTEST_ADDOPTS", "SUITES", "ROUNDS", "SEEDS",
    "SEED", "FAULTS", "MANAGERS",
}  # fmt: skip
"""Variables that would make a suite run only in part."""

_GRACE_SECONDS = 60.0
_SAVE_EVERY_SECONDS = 10.0
_POLL_SECONDS = 1.0


@dataclass(frozen=True)
class Suite:
    """An entry of suites.toml, which describes the fields."""

    name: str
    minutes: float
    target: str = ""
    tests: str = ""
    options: str = ""
    variables: Sequence[str] = ()
    alone: bool = False

    def make_arguments(self, seed: int) -> list[str]:
        prepared = [f"--old-file={target}" for target in PREPARED]
        return [*prepared, self.make_target, f"SEED={seed}", f"OPTIONS={self.options}", *self._variables]

    @property
    def make_target(self) -> str:
        return self.target or ("test-all" if self.tests else self.name)

    @property
    def _variables(self) -> list[str]:
        return [f"TESTS={self.tests}", *self.variables] if self.tests else list(self.variables)

    def describe(self, seed: int) -> str:
        """Return what narrows the suite to a sample."""
        return " ".join([*self._variables, self.options]).replace("$(SEED)", str(seed)).strip()


def load_tables(root: Path) -> dict[str, list[Suite]]:
    tables = tomllib.loads((root / "tests/suites.toml").read_text())
    return {table: [Suite(name, **fields) for name, fields in suites.items()] for table, suites in tables.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("table", help="of suites.toml")
    parser.add_argument("patterns", nargs="*", metavar="NAME", help="suites, or patterns such as 'bench-*' (all)")
    parser.add_argument("--skip", action="append", default=[], metavar="NAME", help="leave these suites out")
    parser.add_argument("--seed", type=int, help="of every sample and random run (derived from the commit)")
    parser.add_argument("--jobs", type=int, default=1, help="suites that run side by side (1)")
    parser.add_argument("--again", action="store_true", help="also run what has passed on this commit")
    parser.add_argument("--report", action="store_true", help="print the report, and run nothing")
    parser.add_argument("--list", action="store_true", help="print the names of the suites as JSON")
    parser.add_argument("--root", type=Path, default=TESTS.parent, help="the checkout (this one)")
    options = parser.parse_intermixed_args()
    tables = load_tables(options.root)
    if options.table not in tables:
        parser.error(f"no table is called {options.table!r}; the tables are: {' '.join(tables)}")
    suites = tables[options.table]
    names = [suite.name for suite in suites]
    for pattern in (*options.patterns, *options.skip):
        if not fnmatch.filter(names, pattern):
            parser.error(f"no suite matches {pattern!r}; the suites are: {' '.join(names)}")
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    chosen = [s for s in suites if _matches(s, options.patterns or ["*"]) and not _matches(s, options.skip)]
    if options.list:
        print(json.dumps([suite.name for suite in chosen]))
        return 0

    runner = Runner(options.root.resolve(), options.table, suites, seed=options.seed)
    print(f"SEED={runner.seed}", flush=True)
    if not options.report:
        runner.run(chosen, jobs=options.jobs, again=options.again)
    print(runner.report(chosen))
    if not options.report:
        print(f"The report of all suites, and their logs: {runner.results.folder}")
    if runner.stop_signal:
        print(f"Interrupted. The same command continues{', without --again' * options.again}.")
        return 128 + runner.stop_signal
    return 0 if all(runner.results.has_passed(suite.name) for suite in chosen) else 1


def _matches(suite: Suite, patterns: Sequence[str]) -> bool:
    return any(fnmatch.fnmatchcase(suite.name, pattern) for pattern in patterns)


def describe_checkout(root: Path) -> str:
    """Return the commit, followed by a digest of the uncommitted changes if there are any."""

    commit = _git(root, "rev-parse", "HEAD").decode()[:12]
    changes = _git(root, "diff", "HEAD", "--binary")
    for name in _git(root, "ls-files", "-z", "--others", "--exclude-standard").split(b"\0")[:-1]:
        file = root / os.fsdecode(name)
        changes += name + (file.read_bytes() if file.is_file() else b"")
    return f"{commit}-modified-{hashlib.sha256(changes).hexdigest()[:8]}" if changes else commit


def _modification_times(root: Path) -> set[tuple[str, int]]:
    """Return the files that git does not ignore. Their times also show an edit that was undone."""
    names = os.fsdecode(_git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard")).split("\0")[:-1]
    return {(name, (root / name).lstat().st_mtime_ns) for name in names if os.path.lexists(root / name)}


def _git(root: Path, *arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], cwd=root, stdout=subprocess.PIPE, check=True).stdout


@dataclass
class _Running:
    suite: Suite
    process: subprocess.Popen[bytes]
    started: float
    saved: float
    stopped: float | None = None
    stop_reason: str = ""


class Runner:
    def __init__(self, root: Path, table: str, suites: Sequence[Suite], *, seed: int | None) -> None:
        self._root, self._table, self._suites = root, table, suites
        self._files = _modification_times(root)
        commit = describe_checkout(root)
        # Each commit gets another sample, and a run that continues gets the same one.
        self.seed = int(commit[:5], 16) if seed is None else seed
        self.results = Results(root / "build/suites" / f"{table}-{commit}-seed-{self.seed}", commit)
        self.stop_signal = 0

    def run(self, suites: Sequence[Suite], *, jobs: int, again: bool) -> None:
        self.results.folder.mkdir(parents=True, exist_ok=True)
        with (self.results.folder.parent / "lock").open("a+") as lock:
            _lock_or_exit(lock)
            signals = {signal.SIGCHLD, signal.SIGINT, signal.SIGTERM}
            if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # as it is under nohup
                signals.add(signal.SIGHUP)
            signal.pthread_sigmask(signal.SIG_BLOCK, signals)
            for suite in suites if again else ():
                shutil.rmtree(self.results.progress(suite.name), ignore_errors=True)
                self.results.begin(suite.name, Attempt("to run again"))
            pending = [suite for suite in suites if not self.results.has_passed(suite.name)]
            # A suite that fails slowly must not use up every run before the others have had their turn.
            pending.sort(key=lambda suite: self.results.has_failed(suite.name))
            running: list[_Running] = []
            while running or (pending and not self.stop_signal):
                suite = _next_suite(pending, [each.suite for each in running], jobs)
                if suite and not self.stop_signal:
                    pending.remove(suite)
                    running += self._start(suite, lock)
                    continue
                if (received := signal.sigtimedwait(signals, _POLL_SECONDS)) and received.si_signo != signal.SIGCHLD:
                    self.stop_signal = received.si_signo
                    for each in running:
                        _interrupt(each, "interrupted")
                running = [each for each in running if self._supervise(each)]
            self._write_report()

    def report(self, suites: Sequence[Suite]) -> str:
        commands = {suite.name: suite.describe(self.seed) for suite in suites}
        return f"{self._table} with SEED={self.seed}: {render_report(self.results, commands)}"

    def _changed_files(self) -> str:
        """Return the first few files that have changed since this run began."""
        return ", ".join(sorted({name for name, _ in self._files ^ _modification_times(self._root)})[:3])

    def _start(self, suite: Suite, lock: IO[str]) -> list[_Running]:
        if changed := self._changed_files():
            self.results.begin(suite.name, Attempt(f"not run: {changed} changed"))
            return []
        print(f"{time.strftime('%H:%M:%S')} {suite.name}: started", flush=True)
        self.results.begin(suite.name, Attempt("unfinished"))
        self._write_report()
        environment = {name: value for name, value in os.environ.items() if name not in _NARROWING}
        environment |= {PROGRESS_VARIABLE: str(self.results.progress(suite.name)), "PYTHONUNBUFFERED": "1"}
        # If this process is killed, the wrapper ends the suite and cleans up. Until then its standard input, which is
        # the empty lock file, keeps the next run waiting.
        wrapper = ["env", "--default-signal", "setpriv", "--pdeathsig=TERM", sys.executable]
        command = [*wrapper, str(TESTS / "run_with_cleanup.py"), "make", *suite.make_arguments(self.seed)]
        with self.results.log(suite.name).open("wb") as log:
            process = subprocess.Popen(
                command, cwd=self._root, env=environment, stdin=lock, stdout=log, stderr=log, start_new_session=True
            )
        return [_Running(suite, process, started=time.monotonic(), saved=time.monotonic())]

    def _supervise(self, run: _Running) -> bool:
        """Return whether the suite still runs."""
        now = time.monotonic()
        if run.process.poll() is not None:
            self._finish(run, now - run.started)
            return False
        if now - run.saved > _SAVE_EVERY_SECONDS:
            self.results.update(run.suite.name, Attempt("unfinished", now - run.started))
            run.saved = now
        if run.stopped is None and now - run.started > run.suite.minutes * 60:
            _interrupt(run, "timed out")
        elif run.stopped is not None and now - run.stopped > _GRACE_SECONDS:
            _kill_make(run.process.pid)
        return True

    def _finish(self, run: _Running, seconds: float) -> None:
        name = run.suite.name
        result = run.stop_reason or ("passed" if run.process.returncode == 0 else "failed")
        if changed := self._changed_files():
            result = f"invalid: {changed} changed meanwhile"
            shutil.rmtree(self.results.progress(name), ignore_errors=True)
        self.results.update(name, Attempt(result, seconds))
        self._write_report()
        print(f"{time.strftime('%H:%M:%S')} {name}: {result}", flush=True)

    def _write_report(self) -> None:
        (self.results.folder / "report.md").write_text(self.report(self._suites))


def _interrupt(run: _Running, reason: str) -> None:
    """May be repeated: Python loses a KeyboardInterrupt that is raised in a finalizer."""
    if run.stopped is None:
        run.stopped, run.stop_reason = time.monotonic(), reason
    os.killpg(run.process.pid, signal.SIGINT)


def _next_suite(pending: Sequence[Suite], running: Sequence[Suite], jobs: int) -> Suite | None:
    if len(running) >= jobs or any(suite.alone for suite in running):
        return None
    return next((suite for suite in pending if not (suite.alone and running)), None)


def _lock_or_exit(lock: IO[str]) -> None:
    """Wait for the suites of a killed run to be cleaned up."""
    if subprocess.run(["flock", "--nonblock", "0"], stdin=lock, check=False).returncode != 0:
        print(f"Waiting for the run that holds {lock.name}", flush=True)
    if subprocess.run(["flock", "--wait", str(_GRACE_SECONDS), "0"], stdin=lock, check=False).returncode != 0:
        sys.exit(f"another run of suites in this checkout holds {lock.name}; wait for it, or stop it")


def _kill_make(wrapper: int) -> None:
    """Kill the wrapper's children; it then kills the rest. An ordinary user's wrapper has replaced itself by make."""
    if os.geteuid() != 0:
        os.killpg(wrapper, signal.SIGKILL)
    for pid in Path(f"/proc/{wrapper}/task/{wrapper}/children").read_text().split():
        with suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGKILL)


if __name__ == "__main__":
    sys.exit(main())
