"""Run coroutines in dedicated tasks, so that catching a task group's errors cannot lose a cancellation."""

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


async def run_together(*jobs: Callable[[], Awaitable[None]]) -> None:
    """Run the jobs concurrently until all have returned. The first error cancels the others and is raised as it is."""
    failures: list[Exception] = []

    async def work(job: Callable[[], Awaitable[None]]) -> None:
        try:
            await job()
        except Exception as failure:  # noqa: BLE001 - it is raised again by who waits
            failures.append(failure)
            for task in tasks:
                task.cancel()

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work(job)) for job in jobs]
    if failures:
        raise failures[0]
