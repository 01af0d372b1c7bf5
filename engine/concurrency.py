"""Run background coroutines alongside a main one, raising the first failure without an ExceptionGroup."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any


async def run_alongside(main: Awaitable[object], *others: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Await `main` while the others run, then cancel them. The first failure cancels all and is raised unwrapped."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(other()) for other in others]
            await main
            for task in tasks:
                task.cancel()
    except BaseExceptionGroup as failures:
        raise failures.exceptions[0] from None
