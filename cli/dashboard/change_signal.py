"""A counter of changes that any number of tasks can wait on without missing one."""

import asyncio
from contextlib import suppress


class ChangeSignal:
    """Read `count` before looking at the state, and pass it to `wait` afterwards."""

    def __init__(self) -> None:
        self.count = 0
        self._event = asyncio.Event()

    def notify(self) -> None:
        self.count += 1
        self._event.set()
        self._event = asyncio.Event()

    async def wait(self, count: int, *, timeout_seconds: float | None) -> None:
        """Return once there has been a change since `count` was read, or after the timeout."""
        if self.count == count:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_seconds):
                    await self._event.wait()
