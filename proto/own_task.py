"""Wait for work that has task groups, and catch its errors without losing a cancellation."""

import asyncio
from collections.abc import Awaitable, Callable


async def in_own_task(do: Callable[[], Awaitable[None]], *, name: str) -> None:
    """Raise what `do` raises. A cancellation of the caller is never lost, and one of a call within ends `do` alone.

    Before Python 3.13 a task group that ends with an error drops a cancellation that comes at the same time. A loop
    that catches the error and goes on would never end.
    """
    failures: list[Exception] = []

    async def work() -> None:
        try:
            await do()
        except Exception as failure:  # noqa: BLE001 - it is raised again by who waits
            failures.append(failure)

    async with asyncio.TaskGroup() as group:
        group.create_task(work(), name=name)
    if failures:
        raise failures.pop()
