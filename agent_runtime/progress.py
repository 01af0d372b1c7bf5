"""Stream the progress of a long operation for as long as the client listens."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import TypeVar

T = TypeVar("T")

_QUEUE_SIZE = 256


async def stream_progress(
    work: Callable[[Callable[[T], None]], Awaitable[Sequence[T]]], tasks: asyncio.TaskGroup
) -> AsyncGenerator[T]:
    """Yield the progress that `work` reports, then its results or its error. Closing the stream cancels `work`.

    If the reader is too slow, the oldest progress updates are dropped. Results are never dropped.
    """
    updates: asyncio.Queue[T | None] = asyncio.Queue(_QUEUE_SIZE)
    results: Sequence[T] | Exception = ()

    def report(step: T | None) -> None:
        if updates.full():
            updates.get_nowait()
        updates.put_nowait(step)

    async def run_work() -> None:
        nonlocal results
        try:
            results = await work(report)
        except Exception as error:  # noqa: BLE001 - handed to the caller below
            results = error
        report(None)

    task = tasks.create_task(run_work())
    try:
        while (step := await updates.get()) is not None:
            yield step
        if isinstance(results, Exception):
            raise results
        for result in results:
            yield result
    finally:
        task.cancel()
