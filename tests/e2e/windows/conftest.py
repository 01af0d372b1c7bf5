"""Fixtures of the tests of workers that use Docker Engine, on Linux and under Wine."""

from pathlib import Path

import pytest

from pyswarm.deploy.package.windows.archive import write_archive


@pytest.fixture(scope="session")
def windows_archive(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_archive(tmp_path_factory.mktemp("archive"))
