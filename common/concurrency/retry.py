"""Loops that wait: retry a failing call, poll for a condition, or repeat work at an interval.

The loops have no deadline, so callers bound them with `asyncio.timeout` or cancel them. pyswarmd and the DNS server
do not use this module: the source of jitter loads OpenSSL, which their memory budget does not allow.
"""

import asyncio
import inspect
import itertools
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NoReturn, TypeVar, overload

from pyswarm.common.backoff import Backoff
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy

T = TypeVar("T")
E = TypeVar("E", bound=Exception)


async def retry(
    call: Callable[[], Awaitable[T]],
    *,
    on: type[E] | tuple[type[E], ...],
    delay: float | Backoff,
    report: Callable[[E], object] | None = None,
    entropy: Entropy = SYSTEM_ENTROPY,
) -> T:
    """Return the result of `call`, repeating it for as long as it raises one of `on`.

    `delay` is in seconds unless it is a Backoff. `report` gets each error before the delay, and may raise to give up.
    """
    attempts = itertools.count()
    while True:
        try:
            return await call()
        except on as error:
            if report:
                report(error)
        seconds = delay.delay_seconds(next(attempts), entropy.uniform(0, 1)) if isinstance(delay, Backoff) else delay
        await asyncio.sleep(seconds)


def skip_repeats(report: Callable[[E], object]) -> Callable[[E], None]:
    """Return a `report` for `retry` that ignores an error which repeats the previous one, to keep the log short."""
    previous: str | None = None

    def report_if_new(error: E) -> None:
        nonlocal previous
        if str(error) != previous:
            report(error)
        previous = str(error)

    return report_if_new


async def wait_for_event(event: asyncio.Event, *, seconds: float | None) -> bool:
    """Wait until `event` is set or `seconds` have passed, and return whether it is set."""
    with suppress(TimeoutError):
        async with time_limit(seconds):
            await event.wait()
    return event.is_set()


@overload
async def poll(check: Callable[[], Awaitable[T | None]], *, interval_seconds: float) -> T: ...
@overload
async def poll(check: Callable[[], T | None], *, interval_seconds: float) -> T: ...
async def poll(check: Callable[[], object], *, interval_seconds: float) -> object:
    """Return the first truthy result of `check`, which is called immediately and then at each interval."""
    while True:
        result = check()
        value = await result if inspect.isawaitable(result) else result
        if value:
            return value
        await asyncio.sleep(interval_seconds)


async def run_periodically(work: Callable[[], object], *, interval_seconds: float, at_once: bool = False) -> NoReturn:
    """Call `work`, a function or coroutine function, after each interval until it raises or the task is cancelled."""
    if not at_once:
        await asyncio.sleep(interval_seconds)
    while True:
        if inspect.isawaitable(result := work()):
            await result
        await asyncio.sleep(interval_seconds)
