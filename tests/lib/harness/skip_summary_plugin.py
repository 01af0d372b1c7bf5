"""A pytest plugin for `make test`: sum up in one line the tests that could not run."""

from collections import Counter

import pytest
from lib.harness.prerequisites_plugin import KERNEL_LACKS, NOT_INSTALLED, skip_reason


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if reasons := [skip_reason(report) for report in terminalreporter.stats.get("skipped", ())]:
        terminalreporter.write_line(summarize_skips(reasons), yellow=True)


def summarize_skips(reasons: list[str]) -> str:
    """Return one line with the number of tests for each cause."""
    counts = Counter(reasons)
    for prefix in (NOT_INSTALLED, KERNEL_LACKS):
        if similar := sorted(reason for reason in counts if reason.startswith(prefix)):
            merged = prefix + ", ".join(reason.removeprefix(prefix) for reason in similar)
            counts[merged] = sum(counts.pop(reason) for reason in similar)
    return "Tests that could not run: " + "; ".join(f"{count} ({reason})" for reason, count in counts.most_common())
