"""Rate limits as token buckets, with the figures that Let's Encrypt publishes."""

import math
from collections.abc import Hashable

from lib.fakes.strict_ca.protocol import Problem


class RateLimit:
    def __init__(self, subject: str, *, burst: int, refill_seconds: float) -> None:
        self.subject = subject
        self.burst = burst
        self.refill_seconds = refill_seconds
        self._full_at: dict[Hashable, float] = {}

    def wait_seconds(self, key: Hashable, now: float) -> int:
        """Return 0 if a token is left."""
        return max(0, math.ceil(self._full_at.get(key, now) - (self.burst - 1) * self.refill_seconds - now))

    def check(self, key: Hashable, now: float) -> None:
        if seconds := self.wait_seconds(key, now):
            raise Problem(429, "rateLimited", f"too many {self.subject} ({self.burst})", retry_after=str(seconds))

    def spend(self, key: Hashable, now: float) -> None:
        self._full_at[key] = max(self._full_at.get(key, now), now) + self.refill_seconds

    def reset(self, key: Hashable) -> None:
        self._full_at.pop(key, None)


class Limits:
    def __init__(self) -> None:
        self.orders = RateLimit("new orders", burst=300, refill_seconds=36)
        self.certificates = RateLimit("certificates for this name", burst=5, refill_seconds=34 * 3600)
        self.failed_validations = RateLimit("failed authorizations", burst=5, refill_seconds=12 * 60)
        self.failures_until_pause = RateLimit("consecutive failures", burst=1152, refill_seconds=86400)
