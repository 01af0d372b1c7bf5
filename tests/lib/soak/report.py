"""Judge a recording, and format the result: tables for people, and a last line of JSON. Pure."""

import json
from collections import Counter
from collections.abc import Iterator, Sequence

from lib.soak.journal import ABANDONED, Recording
from lib.soak.rules import rule_of
from lib.soak.verdict import Finding, Outcome, judge

_FAILURES_SHOWN_MAX = 30


def report(recording: Recording, *, is_verbose: bool = False) -> tuple[str, bool]:
    """Return the text, and whether the run has passed. `is_verbose` also lists every series that is steady."""
    findings = judge(recording.readings, rule_of)
    leaks = [finding for finding in findings if finding.is_failure]
    shortfalls = list(_shortfalls(recording, findings))
    has_passed = not (leaks or shortfalls or recording.failures)
    streams = [count for name, count in recording.counts.items() if name.startswith(ABANDONED)]
    summary = {
        "passed": has_passed,
        "cycles": recording.cycles,
        "days": round(recording.day),
        "seconds": round(recording.seconds),
        **{name: count for name, count in recording.counts.items() if not name.startswith(ABANDONED)},
        "kinds of abandoned streams": len(streams),
        "abandoned streams": sum(streams),
        "abandoned streams of the rarest kind": min(streams, default=0),
        "series": Counter(finding.outcome.value for finding in findings),
        "leaks": len(leaks),
        "failures": len(recording.failures),
        "failures for lack of space": sum(failure.is_for_lack_of_space for failure in recording.failures),
    }
    others = [finding for finding in findings if not finding.is_failure and (is_verbose or _is_notable(finding))]
    lines = [*_table([*others, *leaks]), "", *_failures(recording), *shortfalls, json.dumps(summary)]
    return "\n".join(lines), has_passed


def _is_notable(finding: Finding) -> bool:
    reading = finding.readings[0]
    is_headline = reading.gauge in ("memory", "heap", "percent used") or reading.subject in (
        "store/task",
        "store/image",
    )
    return finding.outcome is Outcome.FILLING or (is_headline and finding.outcome is Outcome.STEADY)


def _table(findings: Sequence[Finding]) -> Iterator[str]:
    rows = [("HOST", "SUBJECT", "GAUGE", "CYCLES", "FIRST", "FLOORS AFTER WARM-UP", "LAST", "VERDICT")]
    for finding in findings:
        first, last, rule = finding.readings[0], finding.readings[-1], finding.rule
        floors = " ".join(_amount(floor, first.gauge) for floor in finding.floors)
        bound = "" if rule.bound is None else f" ({_amount(rule.bound, first.gauge)}: {rule.reason})"
        values = (_amount(first.value, first.gauge), floors, _amount(last.value, first.gauge))
        cycles = f"{first.cycle}-{last.cycle}"
        rows.append((first.host, first.subject, first.gauge, cycles, *values, finding.outcome.value + bound))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()


def _amount(value: int, gauge: str) -> str:
    if gauge not in ("memory", "heap", "bytes"):
        return str(value)
    return f"{value / 2**20:.1f}M" if value >= 2**20 else f"{value / 2**10:.0f}K"


def _failures(recording: Recording) -> Iterator[str]:
    for failure in recording.failures[:_FAILURES_SHOWN_MAX]:
        cause = " FOR LACK OF SPACE" if failure.is_for_lack_of_space else ""
        yield f"FAILED{cause} in cycle {failure.cycle}: {failure.operation}: {failure.message.strip()}"
    if len(recording.failures) > _FAILURES_SHOWN_MAX:
        yield f"All failures: {dict(Counter(failure.operation for failure in recording.failures))}"


def _shortfalls(recording: Recording, findings: Sequence[Finding]) -> Iterator[str]:
    """A run that did not do its work proves nothing."""
    if all(finding.outcome is Outcome.TOO_SHORT for finding in findings):
        yield f"INCOMPLETE: {recording.cycles} cycles are too few to judge"
    if recording.cycles < recording.planned_cycles:
        yield f"INCOMPLETE: {recording.cycles} of {recording.planned_cycles} cycles"
        return
    for name, count in recording.required.items():
        if recording.counts.get(name, 0) < count:
            yield f"INCOMPLETE: {recording.counts.get(name, 0)} {name}, and at least {count} are required"
