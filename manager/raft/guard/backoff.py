"""Election backoff: lengthen the election timeout after lost terms and stalls (pure).

An election adds load: a new leader rebuilds its state, and all agents reconnect. With a fixed timeout, that load
deposes the next leader too, and an election that takes longer than the timeout never ends. elections.py decides which
terms count as lost.
"""

from typing import Final

GROWTH_SECONDS_MAX: Final = 6.0
"""The maximum growth of the election timeout's upper bound."""

HALF_LIFE_SECONDS: Final = 30.0
STALL_FACTOR_MAX: Final = 2.0


class ElectionBackoff:
    def __init__(self, election_seconds: tuple[float, float], now: float) -> None:
        self._low, high = election_seconds
        self._factor_max = 1 + GROWTH_SECONDS_MAX / high
        self._decayed_at = now
        self.factor = 1.0
        """The multiplier of both ends of the configured range."""

    def term_lost(self, now: float) -> None:
        self.decay(now)
        self.factor = min(self.factor * 2, self._factor_max)

    def stalled(self, seconds: float, now: float) -> None:
        """This member was stalled. The others probably have a similar load, so allow them a similar delay."""
        self.decay(now)
        self.factor = max(self.factor, min(1 + seconds / self._low, STALL_FACTOR_MAX, self._factor_max))

    def decay(self, now: float) -> None:
        if self.factor > 1.0:
            self.factor = max(1.0, self.factor * 0.5 ** ((now - self._decayed_at) / HALF_LIFE_SECONDS))
        self._decayed_at = now
