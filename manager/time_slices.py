"""Run a long computation on the event loop in short slices, so that heartbeats and other calls do not wait for it."""

import asyncio
from collections.abc import AsyncIterator, Generator, Iterable
from typing import Final, TypeVar

from pyswarm.common.clock import Clock

T = TypeVar("T")

SLICE_SECONDS: Final = 0.004


async def run_sliced(steps: Generator[None, None, T], clock: Clock, *, slice_seconds: float | None = None) -> T:
    """Run all steps, and let the event loop do other work after every slice, by default `SLICE_SECONDS`."""
    slice_seconds = slice_seconds or SLICE_SECONDS
    pause_at = clock.monotonic() + slice_seconds
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: T = stop.value
            return result
        if clock.monotonic() >= pause_at:
            await asyncio.sleep(0)
            pause_at = clock.monotonic() + slice_seconds


async def in_batches(objects: Iterable[T], *, at_once: int) -> AsyncIterator[T]:
    """Yield `objects`, letting other tasks run on the event loop after every `at_once` of them."""
    for number, item in enumerate(objects, start=1):
        yield item
        if number % at_once == 0:
            await asyncio.sleep(0)
