"""The default timeout for tests, and a helper that polls for a condition."""

import asyncio
from collections.abc import Callable

TIMEOUT_SECONDS = 60.0
"""Not a measure of speed: a busy machine can stall for seconds. Half of pytest's limit for a whole test."""


async def eventually(holds: Callable[[], bool], seconds: float = TIMEOUT_SECONDS) -> None:
    """Wait for a state that no event announces."""
    async with asyncio.timeout(seconds):
        while not holds():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
