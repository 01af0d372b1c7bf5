"""A pytest plugin for `-m "not long"`, as in `make test`: import no long test file, and sum up the skips in a line."""

import re
from collections import Counter
from pathlib import Path

import pytest
from lib.harness.prerequisites_plugin import KERNEL_LACKS, NOT_INSTALLED, skip_reason

_LONG_MODULE = re.compile(r"^pytestmark = (\[[^\]]*)?pytest\.mark\.long\b", re.MULTILINE)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the files that have only long tests. They may import packages that `make test` does not install."""
    if not collection_path.match("test_*.py"):
        return None
    source = collection_path.read_text()
    if collection_path.is_relative_to(config.rootpath / "tests/e2e") and "pytest.mark.journey" not in source:
        return True
    return True if _LONG_MODULE.search(source) else None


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
