"""Make timeouts and cancellation behave alike on all versions of Python.

On Python 3.11.0 to 3.11.2, `asyncio.timeout` raises CancelledError instead of TimeoutError in a task that was ever
cancelled and continued (python/cpython#102780); Debian 12 ships 3.11.2. That affects every loop that outlives a failed
`TaskGroup`, which cancels its own task without uncancelling it: an agent whose session broke once would exit silently
at its next timeout. pyswarm's programs call `repair_timeouts`, which also covers the libraries that they use. Code that
can run in a user's program must not patch asyncio, and uses `time_limit` instead.
"""

import asyncio
import sys
from typing import Any, TypeVar

T = TypeVar("T")

_FIXED_IN = (3, 11, 3)

_enter, _exit = asyncio.Timeout.__aenter__, asyncio.Timeout.__aexit__


def repair_timeouts() -> None:
    """Call before the process runs an event loop. Idempotent."""
    if sys.version_info < _FIXED_IN:
        asyncio.Timeout.__aenter__ = _patched_enter  # type: ignore[method-assign]
        asyncio.Timeout.__aexit__ = _patched_exit  # type: ignore[method-assign,assignment]


def time_limit(seconds: float | None) -> asyncio.Timeout:
    """Like `asyncio.timeout`."""
    return time_limit_at(None if seconds is None else asyncio.get_running_loop().time() + seconds)


def time_limit_at(deadline: float | None) -> asyncio.Timeout:
    """Like `asyncio.timeout_at`."""
    return _RepairedTimeout(deadline)


async def wait_shielded(future: asyncio.Future[T]) -> T:
    """Return the future's result. If the caller is cancelled, the future goes on, and its owner handles its error.

    From Python 3.14, `asyncio.shield` logs such an error with a traceback, even if it is handled. These errors are
    normal here: a stream ends, or a thread is told to stop.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()


async def _patched_enter(self: Any) -> asyncio.Timeout:
    entered = await _enter(self)
    self.cancelled_before = _times_cancelled()
    return entered


async def _patched_exit(self: Any, kind: type[BaseException] | None, error: BaseException | None, trace: Any) -> None:
    await _exit(self, kind, error, trace)
    if self.expired() and kind is asyncio.CancelledError and _times_cancelled() <= self.cancelled_before:
        # Only the timeout has cancelled the task since it was entered.
        raise TimeoutError from error


class _RepairedTimeout(asyncio.Timeout):  # type: ignore[misc] # final only for type checkers
    __aenter__ = _patched_enter
    __aexit__ = _patched_exit  # type: ignore[assignment]


def _times_cancelled() -> int:
    task = asyncio.current_task()
    assert task is not None
    return task.cancelling()
