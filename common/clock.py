"""The only source of wall and monotonic time, so that tests and the simulator can inject their own clock.

Pure decision code never imports this: its caller reads the clock and passes `now`.
"""

import time
from typing import Final, Protocol

JUMP_SECONDS: Final = 2.0
"""The wall clock must change by more than this to count as a jump."""

RECHECK_SECONDS: Final = 5.0
"""The longest sleep while waiting for a wall-clock time, because timers do not notice when the clock is set."""


class Clock(Protocol):
    def now(self) -> float:
        """Seconds since the epoch."""

    def monotonic(self) -> float:
        """Seconds on a clock that never steps back; only differences mean anything."""


class SystemClock:
    # No wrapper methods: Raft reads the clock a dozen times per write.
    now = staticmethod(time.time)
    monotonic = staticmethod(time.monotonic)


SYSTEM_CLOCK: Clock = SystemClock()


def wall_offset(clock: Clock) -> float:
    """Return wall time minus monotonic time, which changes only when the wall clock is set."""
    return clock.now() - clock.monotonic()


class JumpDetector:
    """Detects that the wall clock was set, or that the machine was suspended."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._offset = wall_offset(clock)

    def has_jumped(self) -> bool:
        """Return whether the clock has jumped since this last returned True."""
        offset = wall_offset(self._clock)
        if abs(offset - self._offset) <= JUMP_SECONDS:
            return False
        self._offset = offset
        return True
