"""A histogram of durations with fixed buckets, cheap enough to update for every Raft entry (pure)."""

from bisect import bisect_left
from typing import Final

BOUNDS_SECONDS: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)
"""Each bucket's inclusive upper bound. Keep 0.1 in the list: an alert rule uses it as its threshold."""


class Histogram:
    """`counts` has one number for each bound, and a last one for longer durations. They are not cumulative."""

    __slots__ = ("counts", "sum_seconds")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_SECONDS) + 1)
        self.sum_seconds = 0.0

    def observe(self, seconds: float) -> None:
        self.counts[bisect_left(BOUNDS_SECONDS, seconds)] += 1
        self.sum_seconds += seconds
