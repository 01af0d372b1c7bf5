"""Fixtures for `make test-package`, which installs the output of `make package` on disposable machines."""

import os
import sys
from pathlib import Path

import pytest
from lib.installation.packages import BuiltPackages, built

TEST_SECONDS = 1800
"""The first test builds the packages and a Debian system."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.parent == Path(__file__).parent:
            item.add_marker(pytest.mark.timeout(TEST_SECONDS))


@pytest.fixture(scope="session")
def packages(tmp_path_factory: pytest.TempPathFactory) -> BuiltPackages:
    return built(tmp_path_factory.mktemp("dist"), *os.environ.get("PYTHONS", sys.executable).split())
