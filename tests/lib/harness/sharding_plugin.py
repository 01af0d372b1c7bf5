"""A pytest plugin that collects each test file once: with `-n N --dist each`, each worker takes a shard of the files.

In xdist's other modes, every worker imports every file. Shards are fixed before the run, so they suit many short tests.
Slow tests, and those that share a lab, need `--dist loadgroup`. A new worker cannot take over the shard of one that
crashed, so add `--max-worker-restart 0`.
"""

import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest


def pytest_sessionstart(session: pytest.Session) -> None:
    if session.config.getoption("dist", None) == "each":
        session.config.pluginmanager.register(_Totals(session))


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node) -> None:
    if node.config.getoption("dist") == "each":
        node.workerinput["shard"] = int(node.workerinput["workerid"].removeprefix("gw"))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if collection_path.suffix == ".py" and not _is_in_shard(collection_path, config) else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Every worker collects the files that the command line names."""
    own_files = {file for file in {item.path for item in items} if _is_in_shard(file, config)}
    items[:] = [item for item in items if item.path in own_files]


def _is_in_shard(file: Path, config: pytest.Config) -> bool:
    worker = getattr(config, "workerinput", {})
    if "shard" not in worker:
        return True
    return zlib.crc32(file.name.encode()) % worker["workercount"] == worker["shard"]


@dataclass(eq=False)
class _Totals:
    """Correct the progress and the exit status, for which xdist assumes that all workers have the same tests."""

    session: pytest.Session
    collected: int = 0

    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        self.collected += len(ids)

    def pytest_runtest_logstart(self) -> None:
        self.session.testscollected = self.collected

    def pytest_testnodedown(self, error: object) -> None:
        if error:
            self.session.testsfailed += 1  # also if it crashed during collection, where no test is to blame
