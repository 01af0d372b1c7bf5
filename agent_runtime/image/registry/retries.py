"""Retry policy for registry requests: back off after transient failures, and honour Retry-After."""

import asyncio
from collections.abc import Callable, Mapping
from email.utils import parsedate_to_datetime

from pyswarm.common.backoff import Backoff
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.proto.errors import SwarmError

RETRY = Backoff(first_seconds=0.2, cap_seconds=2.0)
ATTEMPTS = 5
GIVE_UP_SECONDS = 10.0
"""How long a request is retried after its first failure, as long as no data arrives."""
RETRY_RESET_BYTES = 8 * 1024 * 1024
"""Receiving this much of a blob resets the count of failures."""
BUSY_SECONDS_MAX = 300.0
"""Total time that a request waits for a registry that sends Retry-After."""

StatusCallback = Callable[[str], None]


def retry_after_seconds(headers: Mapping[str, str]) -> float | None:
    """Parse `Retry-After`, given in seconds or as a date on the registry's clock. None if missing or invalid."""
    value = headers.get("Retry-After", "").strip()
    if value.isdecimal() and len(value) < 10:
        return float(value)
    try:
        delay = parsedate_to_datetime(value) - parsedate_to_datetime(headers.get("Date", ""))
        return max(0.0, delay.total_seconds())
    except (TypeError, ValueError):
        return None


class RateLimits:
    """The time until which this node must not contact each registry. Asking earlier could prolong the rate limit."""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}

    def block(self, host: str, seconds: float) -> None:
        self._until[host] = max(self._until.get(host, 0.0), asyncio.get_running_loop().time() + seconds)

    async def wait(self, host: str, on_status: StatusCallback) -> None:
        """Wait until a registry may be asked again."""
        while (remaining := self._until.get(host, 0.0) - asyncio.get_running_loop().time()) > 0:
            on_status(f"Waiting {remaining:.0f} s: too many requests to {host}")
            await asyncio.sleep(remaining)
        self._until.pop(host, None)


class Retries:
    """Retry budget of one request: a few attempts within a bounded time."""

    def __init__(self, attempts: int = ATTEMPTS) -> None:
        self._attempts_max = attempts
        self._attempt = 0
        self._received_bytes = 0
        self._deadline: float | None = None
        self._rate_limited_seconds = 0.0

    def note_progress(self, count: int) -> None:
        """Reset the deadline, but the attempts only after enough data: a registry could send one byte per attempt."""
        self._deadline = None
        self._received_bytes += count
        if self._received_bytes >= RETRY_RESET_BYTES:
            self._attempt = self._received_bytes = 0

    def may_wait(self, seconds: float) -> bool:
        """Account for a Retry-After wait, and return whether the total is acceptable. `Retry-After: 0` counts as a
        second, or the request would be repeated forever.
        """
        self._rate_limited_seconds += max(1.0, seconds)
        self._deadline = None
        return self._rate_limited_seconds <= BUSY_SECONDS_MAX

    async def wait_after(self, error: SwarmError) -> None:
        """Wait before the next attempt, or raise `error` if the budget is used up."""
        now = asyncio.get_running_loop().time()
        if self._deadline is None:
            # Count from the first failure, not from the last byte: a stall may have taken longer to detect.
            self._deadline = now + GIVE_UP_SECONDS
        self._attempt += 1
        delay = RETRY.delay_seconds(self._attempt, SYSTEM_ENTROPY.uniform(0, 1))
        if self._attempt >= self._attempts_max or now + delay > self._deadline:
            raise error
        await asyncio.sleep(delay)
