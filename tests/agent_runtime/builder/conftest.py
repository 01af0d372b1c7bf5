"""One runtime that builds for the tests of a module, which all run on the module's loop."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest_asyncio
from lib.images.build_host import BuildHost, build_host


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(layer: Path) -> AsyncIterator[BuildHost]:
    async with build_host(layer) as running:
        yield running
        assert "Traceback" not in running.log(), running.log()
