"""A task that was cancelled once and went on can still wait with a deadline, on every Python that we run on."""

import asyncio
import subprocess
import sys

import pytest


async def _outlive_a_failed_group() -> None:
    async def fail() -> None:
        await asyncio.sleep(0)
        raise ValueError

    with pytest.raises(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())


async def test_a_timeout_raises_timeout_error_after_a_failed_group():
    await _outlive_a_failed_group()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.001):
            await asyncio.Event().wait()


async def test_a_task_cancelled_while_it_waits_with_a_deadline_is_cancelled():
    async def wait() -> None:
        await _outlive_a_failed_group()
        async with asyncio.timeout(0.001):
            try:
                await asyncio.Event().wait()
            finally:
                # It is cancelled exactly when its timeout expires.
                task = asyncio.current_task()
                assert task is not None
                task.cancel()

    with pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(wait())


@pytest.mark.long
def test_a_time_limit_needs_no_patch_of_asyncio():
    script = """
import asyncio, contextlib
from pyswarm.common.concurrency.timeouts import time_limit

async def main():
    asyncio.current_task().cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.sleep(0)
    with contextlib.suppress(TimeoutError):
        async with time_limit(0):
            await asyncio.Event().wait()

asyncio.run(main())
"""
    subprocess.run([sys.executable, "-P", "-c", script], check=True)
