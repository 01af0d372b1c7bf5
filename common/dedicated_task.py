"""Run a coroutine in a dedicated task, so that catching its task group's errors cannot lose a cancellation."""

import asyncio
from collections.abc import Awaitable, Callable


async def run_in_dedicated_task(do: Callable[[], Awaitable[None]], *, name: str) -> None:
    """Raise what `do` raises. Cancelling the caller is never lost; a cancellation from inside `do` ends only `do`.

    Before Python 3.13, a task group that fails drops a cancellation that arrives at the same time. A loop that catches
    the error and continues would never end.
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
