"""How much counters have increased recently, like PromQL's `increase` (pure)."""

from collections import Counter, deque
from collections.abc import Hashable, Mapping
from math import inf
from typing import Final, Generic, TypeVar

K = TypeVar("K", bound=Hashable)

GAP_SECONDS_MAX: Final = 120.0
"""After a longer gap between two readings, it is unknown when a counter increased."""


class CounterWindow(Generic[K]):
    """Sums the counters of several processes. Times are monotonic."""

    def __init__(self, seconds: float) -> None:
        self.increase: Counter[K] = Counter()
        self._seconds = seconds
        self._readings: dict[str, tuple[float, Mapping[K, int]]] = {}
        self._increments: deque[tuple[float, Counter[K]]] = deque()
        self._started_at = self._recorded_at = -inf

    @property
    def is_full(self) -> bool:
        """Whether the readings span the whole window. Until then, `increase` may be too low."""
        return self._recorded_at - self._started_at >= self._seconds

    def record(self, readings: Mapping[str, Mapping[K, int]], *, now: float) -> None:
        """Add the counters of each process that responded. A missing counter is 0, and a lower one has restarted."""
        if now - self._recorded_at > GAP_SECONDS_MAX:
            self._started_at = now
        self._recorded_at = now
        self._readings = {id: reading for id, reading in self._readings.items() if now - reading[0] <= GAP_SECONDS_MAX}
        increment: Counter[K] = Counter()
        for process_id, counters in readings.items():
            _, earlier = self._readings.get(process_id, (now, counters))
            for key, value in counters.items():
                if value != (earlier_value := earlier.get(key, 0)):
                    increment[key] += value - earlier_value if value > earlier_value else value
            self._readings[process_id] = now, counters
        if increment:
            self._increments.append((now, increment))
            self.increase += increment
        while self._increments and self._increments[0][0] <= now - self._seconds:
            self.increase -= self._increments.popleft()[1]
