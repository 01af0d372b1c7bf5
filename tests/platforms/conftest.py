"""Settings for `make test-platforms`, which installs pyswarm on new Debian systems."""

from pathlib import Path

import pytest

TEST_SECONDS = 3600
"""A test may install a system and run `make test` on it."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.parent == Path(__file__).parent:
            item.add_marker(pytest.mark.timeout(TEST_SECONDS))
