"""A controller to drive."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.fakes.task_harness import TaskHarness


@pytest.fixture
async def driven(tmp_path: Path) -> AsyncIterator[TaskHarness]:
    made = TaskHarness(tmp_path)
    yield made
    await made.stop()
