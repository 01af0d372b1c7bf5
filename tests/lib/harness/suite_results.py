"""What run_suites.py stores about one commit, and its report. Both use only the standard library."""

import json
import os
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from datetime import timedelta
from pathlib import Path

PROGRESS_VARIABLE = "PYSWARM_TEST_PROGRESS"
"""Names the folder in which each pytest command of a suite lists its finished tests."""

_LEFT_OUT = "left out"
"""How a script begins the line that says what it could not run."""


@dataclass(frozen=True)
class Attempt:
    result: str
    seconds: float = 0.0


@dataclass(frozen=True)
class Outcome:
    test: str
    result: str
    """passed, failed or skipped; or void, which withdraws all earlier outcomes of the same command."""
    reason: str = ""
    """Why it was skipped, or the traceback: pytest prints that only at the end, which a killed suite never reaches."""


@dataclass(frozen=True)
class Results:
    folder: Path
    commit: str

    def attempts(self, suite: str) -> list[Attempt]:
        file = self.folder / f"{suite}.json"
        return [Attempt(**fields) for fields in json.loads(file.read_text())] if file.exists() else []

    def has_passed(self, suite: str) -> bool:
        return any(attempt.result == "passed" for attempt in self.attempts(suite)[-1:])

    def has_failed(self, suite: str) -> bool:
        return any(attempt.result in ("failed", "timed out") for attempt in self.attempts(suite)[-1:])

    def begin(self, suite: str, attempt: Attempt) -> None:
        self._store(suite, [*self.attempts(suite), attempt])

    def update(self, suite: str, attempt: Attempt) -> None:
        self._store(suite, [*self.attempts(suite)[:-1], attempt])

    def log(self, suite: str) -> Path:
        """Return the log of the last attempt."""
        return self.folder / f"{suite}.{len(self.attempts(suite))}.log"

    def progress(self, suite: str) -> Path:
        return self.folder / f"{suite}.progress"

    def _store(self, suite: str, attempts: Sequence[Attempt]) -> None:
        temporary = self.folder / f"{suite}.new"
        with temporary.open("w") as file:
            json.dump([asdict(attempt) for attempt in attempts], file)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(self.folder / f"{suite}.json")


def append_outcome(file: Path, outcome: Outcome) -> None:
    with file.open("a") as stream:
        stream.write("\n" + json.dumps(asdict(outcome)))


def read_outcomes(file: Path) -> list[Outcome]:
    outcomes = []
    for line in file.read_text().splitlines() if file.exists() else ():
        try:
            outcomes.append(Outcome(**json.loads(line)))
        except json.JSONDecodeError:
            continue  # empty, or cut off by a power failure: that test runs again
    return outcomes


def latest(outcomes: Sequence[Outcome]) -> dict[str, Outcome]:
    """Return the outcome that counts for each test."""
    by_test: dict[str, Outcome] = {}
    for outcome in outcomes:
        if outcome.result == "void":
            by_test.clear()
        else:
            by_test[outcome.test] = outcome
    return by_test


def render_report(results: Results, suites: Mapping[str, str]) -> str:
    """Return Markdown: a row for each suite with its options, then every skip and failure, also of earlier attempts."""
    rows, notes = [], []
    for suite, options in suites.items():
        attempts = results.attempts(suite)
        *earlier, last = attempts or [Attempt("not run")]
        commands = [read_outcomes(file) for file in sorted(results.progress(suite).glob("*"))]
        current = [outcome for outcomes in commands for outcome in latest(outcomes).values()]
        log = results.log(suite)
        lines = log.read_text(errors="replace").splitlines() if log.exists() else []

        counts = Counter(outcome.result for outcome in current)
        tests = ", ".join(f"{counts[result]} {result}" for result in ("passed", "failed", "skipped") if counts[result])
        duration = timedelta(seconds=round(sum(attempt.seconds for attempt in attempts)))
        history = ", ".join(attempt.result for attempt in earlier)
        rows.append(f"| {suite} | {results.commit} | {last.result} | {duration} | {tests} | {history} | {options} |")

        skips = Counter(outcome.reason for outcome in current if outcome.result == "skipped")
        failures = {each.test: each for outcomes in commands for each in outcomes if each.result == "failed"}
        notes += [f"- {suite}: {count} skipped: {reason}" for reason, count in skips.items()]
        notes += [f"- {suite}: {line}" for line in lines if line.startswith(_LEFT_OUT)]
        notes += [
            f"- {suite}: {'failed' if outcome in current else 'failed in an earlier attempt'}: {test}{_error(outcome)}"
            for test, outcome in failures.items()
        ]
        if not commands and not suite.startswith("bench-"):
            # A script counts its own skips.
            notes += [f"- {suite}: {line[:200]}" for line in [each for each in lines if "skipped" in each][-1:]]
        if commands and any(attempt.result in ("unfinished", "interrupted", "timed out") for attempt in earlier):
            notes.append(f"- {suite}: resumed; the leak check may not have covered the files that had passed before")
    passed = sum(map(results.has_passed, suites))
    header = ["| suite | commit | result | duration | tests | earlier attempts | options |", "|---" * 7 + "|"]
    return "\n".join([f"{passed} of {len(suites)} suites have passed.", "", *header, *rows, "", *notes]).rstrip() + "\n"


def _error(outcome: Outcome) -> str:
    """Return the first line of a failure's exception, which pytest marks with an E."""
    return next((f" ({line[1:].strip()[:200]})" for line in outcome.reason.splitlines() if line.startswith("E ")), "")
