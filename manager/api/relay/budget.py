"""A token bucket that bounds the share of a core that a manager spends on relaying (pure).

Raft's heartbeats and all API calls run on the same event loop. Tokens are estimated CPU seconds. A sender takes its
tokens at once, and then waits while the balance is negative, so senders take turns.
"""

from typing import Final

LEADER_SHARE: Final = 0.1
FOLLOWER_SHARE: Final = 0.5

MESSAGE_SECONDS: Final = 0.0002
BYTE_SECONDS: Final = 0.003 / 1_000_000
"""The estimated cost of one message and of one byte; `make bench-operations` measures the real one."""

BURST_SECONDS: Final = 0.02
"""CPU time that may be spent at once after a pause."""

SMALL_BYTES: Final = 4096
SMALL_FRACTION: Final = 0.8
"""Small messages, such as keystrokes, do not wait for large ones, and may use this fraction of the CPU share."""


class RelayBudget:
    def __init__(self) -> None:
        self._all = _Bucket()
        self._small = _Bucket()

    def charge(self, size_bytes: int, *, now: float, is_leader: bool) -> float:
        """Take the tokens for one message, and return how many seconds it must wait. `now` is monotonic."""
        share = LEADER_SHARE if is_leader else FOLLOWER_SHARE
        cost = MESSAGE_SECONDS + size_bytes * BYTE_SECONDS
        wait_seconds = self._all.take(cost, now=now, rate=share)
        if size_bytes <= SMALL_BYTES:
            return self._small.take(cost, now=now, rate=share * SMALL_FRACTION)
        return wait_seconds


class _Bucket:
    def __init__(self) -> None:
        self._tokens = BURST_SECONDS
        self._updated_at = 0.0

    def take(self, cost: float, *, now: float, rate: float) -> float:
        self._tokens = min(BURST_SECONDS, self._tokens + (now - self._updated_at) * rate) - cost
        self._updated_at = now
        return max(0.0, -self._tokens / rate)
