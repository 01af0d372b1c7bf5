"""Run blocking work in threads, which cannot be cancelled."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from pyswarm.common.concurrency.timeouts import wait_shielded

T = TypeVar("T")

_MAX_LONG_JOBS = 6
_LONG_JOB_POOL = ThreadPoolExecutor(_MAX_LONG_JOBS, "long")


async def run_to_completion(
    work: Callable[[], T], *, takes_long: bool = False, on_cancel: Callable[[], object] = lambda: None
) -> T:
    """Run `work` in a thread. On cancellation, call `on_cancel`, wait for the work to finish, then re-raise.

    Otherwise it would keep using resources that its caller has closed, reused or deleted. Pass `takes_long` for work
    that may keep the disk busy for a minute, such as unpacking a layer. It uses a separate pool, because the default
    one may have only five threads and is needed for container starts and execs: a health check must not wait for a
    pull.
    """
    return await run_in(_LONG_JOB_POOL if takes_long else None, work, on_cancel=on_cancel)


async def run_in(
    threads: ThreadPoolExecutor | None, work: Callable[[], T], *, on_cancel: Callable[[], object] = lambda: None
) -> T:
    """Like `run_to_completion`, but in the given thread pool."""
    future = asyncio.get_running_loop().run_in_executor(threads, work)
    try:
        return await wait_shielded(future)
    except asyncio.CancelledError:
        on_cancel()
        await asyncio.wait([future])
        future.exception()  # the caller has left, so asyncio need not log it
        raise
