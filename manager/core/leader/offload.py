"""Run long decisions in a thread, so that neither heartbeats nor API requests wait for them.

A decision is a pure function of an immutable snapshot, so another thread may compute it. The interpreter switches
between that thread and the event loop's (`SWITCH_SECONDS` in main.py), so the loop is blocked for only fractions of a
millisecond at a time. The store changes meanwhile: orchestrator/revalidate.py determines which parts of a decision are
still valid.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol, TypeVar

T = TypeVar("T")

INLINE_TASKS_MAX = 300
"""A decision on this many tasks takes a few milliseconds at most, no more than handing it to a thread."""


class Offload(Protocol):
    async def __call__(self, decide: Callable[[], T], *, tasks: int) -> T:
        """Return the result of `decide`, which examines about `tasks` tasks."""


async def run_inline(decide: Callable[[], T], *, tasks: int) -> T:  # noqa: ARG001 - the size makes no difference here
    """Decide on the event loop, however long it takes."""
    return decide()


class DecisionThread:
    """Runs long decisions in one thread, serially: two at a time would only contend for the GIL."""

    def __init__(self, name: str) -> None:
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix=name)

    async def __call__(self, decide: Callable[[], T], *, tasks: int) -> T:
        if tasks <= INLINE_TASKS_MAX:
            return decide()
        return await asyncio.get_running_loop().run_in_executor(self._thread, decide)

    def close(self) -> None:
        """Let the thread exit after its current decision, without waiting for it."""
        self._thread.shutdown(wait=False, cancel_futures=True)
