"""Exponential backoff with equal jitter (pure: the caller supplies the random number).

concurrency/retry.py does the waiting. This is a module of its own so that pure code can plan retries too.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Backoff:
    """A retry delay whose upper bound starts at `first_seconds` and doubles with each attempt, up to `cap_seconds`."""

    first_seconds: float
    cap_seconds: float

    def delay_seconds(self, attempt: int, jitter: float) -> float:
        """Return the wait before retry number `attempt` (from 0); `jitter` is uniform in [0, 1)."""
        ceiling = min(self.cap_seconds, self.first_seconds * 2.0 ** min(attempt, 32))
        return ceiling * (0.5 + 0.5 * jitter)
