"""A pytest plugin for `--sample-minutes N --sample-seed S`: run files in a seeded order until the time is used up.

A file that has begun is finished, because its tests may share a lab and build on each other. A file's place in the
order does not depend on the other files, so a run that leaves out the finished ones continues the same sample.
"""

import hashlib
import time
from dataclasses import dataclass, field

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sample-minutes", type=float, help="start no further file after this time")
    parser.addoption("--sample-seed", default="0", help="decides the order of the sample's files")


def pytest_configure(config: pytest.Config) -> None:
    if (minutes := config.option.sample_minutes) is not None:
        if config.getoption("numprocesses", None):
            raise pytest.UsageError("--sample-minutes needs a single process: remove -n")
        config.pluginmanager.register(_Sample(config.option.sample_seed, minutes * 60))


@dataclass(eq=False)
class _Sample:
    seed: str
    seconds: float
    left_out: list[pytest.Item] = field(default_factory=list)

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items.sort(key=lambda item: hashlib.sha256(f"{self.seed} {_file_of(item)}".encode()).digest())

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool | None:
        if session.testsfailed or session.config.option.collectonly:
            return None  # pytest's own loop reports the errors of the collection
        deadline = time.monotonic() + self.seconds
        items = session.items
        for index, (item, following) in enumerate(zip(items, [*items[1:], None], strict=False)):
            item.config.hook.pytest_runtest_protocol(item=item, nextitem=following)
            if session.shouldfail or (following and following.path != item.path and time.monotonic() > deadline):
                self.left_out = items[index + 1 :]
                break
        return True

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        files = {_file_of(item) for item in self.left_out}
        terminalreporter.write_line(f"left out of the sample with seed {self.seed}: {len(files)} files")


def _file_of(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[0]
