"""Wait for work that has task groups and catches their errors, without losing a cancellation."""

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


async def in_own_task(work: Coroutine[Any, Any, T], *, name: str) -> T:
    """Return or raise what `work` does. Whoever is cancelled meanwhile is so, however the work ends then.

    Before Python 3.13 a task group that ends with an error drops a cancellation that comes at the same time. A loop
    that catches the error and goes on would never end.
    """
    task = asyncio.create_task(work, name=name)
    try:
        await asyncio.wait({task})
    except asyncio.CancelledError:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        raise
    return task.result()
