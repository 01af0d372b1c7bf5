"""Retry a call that fails, poll for a condition, or repeat work at an interval.

`Retries` gives up once its budget is used up. The loops below it have no deadline, so callers bound them with
`asyncio.timeout` or cancel them. `Backoff` stands apart because pure modules, which may not import asyncio, plan
retries with it. pyswarmd and the DNS server do not use this module: the source of jitter loads OpenSSL, which their
memory budget does not allow.
"""

import asyncio
import inspect
import itertools
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from datetime import datetime
from enum import Enum, auto
from typing import Any, NamedTuple, NoReturn, Protocol, TypeVar, overload

from pyswarm.common.backoff import Backoff
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.proto.errors import SwarmError, Unavailable

T = TypeVar("T")
E = TypeVar("E", bound=Exception)
StatusCallback = Callable[[str], None]


# -- retries within a budget


class Budget(NamedTuple):
    attempts: float
    seconds: float
    """How long a request is retried after its first failure, as long as no data arrives."""
    retry_after_seconds: float = 0.0
    """Total time that a request waits for a server that sends Retry-After."""
    may_be_idle: bool = False
    """For a stream that can be idle for days: an attempt that has lasted `seconds` counts as a success."""


RECONNECT = Budget(attempts=math.inf, seconds=60.0)
"""For a command that follows or waits, while no manager or local daemon is reachable."""
RECONNECT_IDLE = RECONNECT._replace(may_be_idle=True)
TRANSFER = Budget(attempts=30, seconds=60.0, retry_after_seconds=300.0)
LOOKUP = Budget(attempts=7, seconds=5.0, retry_after_seconds=5.0)
"""For a request to a registry for which a user waits."""
BRIEF = Budget(attempts=5, seconds=10.0)
ONCE = Budget(attempts=1, seconds=0.0)

RETRY = Backoff(first_seconds=0.2, cap_seconds=5.0)
RETRY_RESET_BYTES = 8 * 1024 * 1024
"""Receiving this much resets the count of failures."""
REPORTED_DELAY_SECONDS = 1.0


class Cause(Enum):
    OUTAGE = auto()
    """A transient status, or a lost connection to a server that has answered before."""
    RATE_LIMIT = auto()
    """Status 429: the request had no effect."""
    OTHER = auto()
    """Probably permanent, as with a wrong address. Its budget is at most BRIEF."""


def ignore_status(_: str) -> None:
    """The default status callback."""


class Retries:
    """What one request has used of its budget."""

    def __init__(self, budget: Budget, on_status: StatusCallback = ignore_status) -> None:
        self._budget = budget
        self._on_status = on_status
        self._failures = 0
        self._received_bytes = 0
        self._failing_since: float | None = None
        self._attempted_at = math.inf
        self._rate_limited_seconds = 0.0

    def reset(self) -> None:
        """Start afresh after a success."""
        self._failing_since = None
        self._failures = self._received_bytes = 0

    def note_progress(self, count: int) -> None:
        """Reset the deadline, but the attempts only after enough data: a server could send one byte per attempt."""
        self._failing_since = None
        self._received_bytes += count
        if self._received_bytes >= RETRY_RESET_BYTES:
            self.reset()

    def may_wait(self, seconds: float) -> bool:
        """Account for a Retry-After wait, and return whether the total is acceptable."""
        self._rate_limited_seconds += seconds
        self._failing_since = None
        return self._rate_limited_seconds <= self._budget.retry_after_seconds

    async def wait_or_raise(self, error: SwarmError, cause: Cause = Cause.OUTAGE) -> None:
        """Wait before the next attempt, or raise `error` if the budget is used up."""
        now = asyncio.get_running_loop().time()
        if self._budget.may_be_idle and now - self._attempted_at > self._budget.seconds:
            self.reset()
        if self._failing_since is None:
            # Count from the first failure, not from the last byte: a stall may have taken longer to detect.
            self._failing_since = now

        delay = RETRY.delay_seconds(self._failures, SYSTEM_ENTROPY.uniform(0, 1))
        self._failures += 1
        for budget in (self._budget, BRIEF) if cause is Cause.OTHER else (self._budget,):
            if self._failures >= budget.attempts or now + delay > self._failing_since + budget.seconds:
                raise error

        if cause is not Cause.OTHER and delay >= REPORTED_DELAY_SECONDS:
            self._on_status(f"Retrying: {error.message}")
        await asyncio.sleep(delay)
        self._attempted_at = now + delay


async def retry_while_unavailable(wait: Callable[[], Awaitable[T]]) -> T:
    """Return the result of a long wait, which is retried when its daemon restarts. Raises Unavailable."""
    retries = Retries(RECONNECT_IDLE)
    while True:
        try:
            return await wait()
        except Unavailable as failure:
            await retries.wait_or_raise(failure)


async def poll_reconnecting(
    read: Callable[[], Awaitable[T]],
    interval_seconds: Callable[[T], float],
    on_failure: Callable[[Unavailable], None] | None,
) -> AsyncIterator[T]:
    """Yield the results of `read`, which is retried once it has succeeded. Raises Unavailable."""
    result, retries = await read(), Retries(RECONNECT)
    while True:
        yield result
        retries.reset()
        await asyncio.sleep(interval_seconds(result))
        while True:
            try:
                result = await read()
                break
            except Unavailable as error:
                if on_failure is not None:
                    on_failure(error)
                await retries.wait_or_raise(error)


# -- HTTP responses

TRANSIENT_STATUSES = frozenset({408, 429, 500, 502, 503, 504, 520, 521, 522, 523, 524})
"""Those from 520 are Cloudflare's, for a failure of the server behind it."""
_HTTP_RETRIES = 5
_HTTP_BACKOFF = Backoff(first_seconds=0.5, cap_seconds=8.0)
_RETRY_AFTER_SECONDS_MAX = 15.0


class HttpHeaders(Protocol):
    def get(self, name: str, default: str, /) -> Any: ...


def retry_delay_seconds(status: int, headers: HttpHeaders, *, attempt: int) -> float | None:
    """Return the wait after attempt number `attempt` (from 0), or None if its response is final."""
    if status not in TRANSIENT_STATUSES or attempt >= _HTTP_RETRIES:
        return None
    seconds = retry_after_seconds(headers)
    if seconds is None:
        return _HTTP_BACKOFF.delay_seconds(attempt, jitter=1.0)
    return seconds if seconds <= _RETRY_AFTER_SECONDS_MAX else None


def retry_after_seconds(headers: HttpHeaders) -> float | None:
    """Parse `Retry-After`, given in seconds or as a date on the server's clock. None if missing or invalid."""
    value = headers.get("Retry-After", "").strip()
    if value.isdecimal() and len(value) < 10:
        return float(value)
    try:
        return max(0.0, (_http_date(value) - _http_date(headers.get("Date", ""))).total_seconds())
    except ValueError:
        return None


def _http_date(text: str) -> datetime:
    return datetime.strptime(text, "%a, %d %b %Y %H:%M:%S GMT")  # noqa: DTZ007 - only differences are used


# -- loops without a deadline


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
