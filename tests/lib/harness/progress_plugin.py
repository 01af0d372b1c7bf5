"""A pytest plugin for run_suites.py: record each test's outcome, and leave out the files that have already passed.

A file is the unit, because its tests may share a lab and build on each other.
"""

import hashlib
import os
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest
from lib.harness.suite_results import PROGRESS_VARIABLE, Outcome, append_outcome, latest, read_outcomes

LEAK_CHECK = "tests"
"""The ID under which tests/conftest.py reports leaks."""


def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(_Deselector(frozenset(config.workerinput.get("finished_tests", ()))))
    elif folder := os.environ.pop(PROGRESS_VARIABLE, None):  # a pytest that a test starts is not part of the suite
        # A suite may run the same tests again with another version of a program.
        versions = [os.environ.get(f"PYSWARM_TEST_{program}") for program in ("HAPROXY", "DOCKER")]
        command = hashlib.sha256(repr((config.invocation_params.args, versions)).encode()).hexdigest()[:12]
        Path(folder).mkdir(exist_ok=True)
        recorder = _Recorder(Path(folder, command))
        config.pluginmanager.register(recorder)
        config.pluginmanager.register(_Deselector(recorder.finished))


class _Deselector:
    def __init__(self, finished: frozenset[str]) -> None:
        self._finished = finished

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> Generator[None, None, None]:
        yield
        unfinished = {item.path for item in items if item.nodeid not in self._finished}
        config.hook.pytest_deselected(items=[item for item in items if item.path not in unfinished])
        items[:] = [item for item in items if item.path in unfinished]


class _Recorder:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._running: dict[str, Outcome] = {}
        self._has_leaked = False
        outcomes = latest(read_outcomes(file)).values()
        self.finished = frozenset(outcome.test for outcome in outcomes if outcome.result != "failed")

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["finished_tests"] = sorted(self.finished)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            append_outcome(self._file, _outcome(report))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """A test has passed only after its teardown, which pytest also reports if it was interrupted before that."""
        if report.nodeid == LEAK_CHECK:
            self._has_leaked = True
        elif report.failed:
            self._running.pop(report.nodeid, None)
            append_outcome(self._file, _outcome(report))
        elif report.when == "call" or report.skipped:
            self._running[report.nodeid] = _outcome(report)
        elif report.when == "teardown" and report.nodeid in self._running:
            append_outcome(self._file, self._running.pop(report.nodeid))

    @pytest.hookimpl(wrapper=True)
    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> Generator[None, None, None]:
        yield
        if self._has_leaked and exitstatus != pytest.ExitCode.INTERRUPTED:
            # Any file may have caused the leak, so all run again.
            append_outcome(self._file, Outcome("the leak check", "failed"))
            append_outcome(self._file, Outcome("", "void"))
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self.finished:
            session.exitstatus = pytest.ExitCode.OK


def _outcome(report: pytest.TestReport | pytest.CollectReport) -> Outcome:
    if hasattr(report, "wasxfail"):
        return Outcome(report.nodeid, report.outcome, f"expected failure: {report.wasxfail}")
    if report.failed:
        return Outcome(report.nodeid, report.outcome, report.longreprtext)
    reason = report.longrepr[2].removeprefix("Skipped: ") if isinstance(report.longrepr, tuple) else ""
    return Outcome(report.nodeid, report.outcome, reason)
